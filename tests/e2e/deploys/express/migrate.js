// Applies the files in `migrations` that the database has not seen, each in a transaction.

const fs = require('node:fs');
const Database = require('libsql');

const database = new Database(process.env.DATABASE ?? ':memory:');
database.exec('PRAGMA journal_mode = WAL');
const [{ user_version: applied }] = database.prepare('PRAGMA user_version').all();
for (const [index, name] of fs.readdirSync('migrations').sort().entries()) {
  if (index < applied) continue;
  const statement = fs.readFileSync(`migrations/${name}`, 'utf8');
  database.exec(`BEGIN; ${statement}; PRAGMA user_version = ${index + 1}; COMMIT`);
  console.log(`applied ${name}`);
}
