// An Express site that keeps notes in SQLite, if it has a database.

const express = require('express');
const Database = require('libsql');
const version = require('./version.json');

const database = process.env.DATABASE ? new Database(process.env.DATABASE) : null;
const app = express();

function frontPage(_request, response) {
  if (version.fault === 'answers-500') throw new Error('this version cannot render a page');
  database?.prepare(`SELECT ${version.column} FROM note LIMIT 1`).all();
  response.send(`version ${version.number}`);
}

app.get('/', frontPage);
app.get('/notes', (_request, response) => {
  const notes = database.prepare('SELECT text FROM note').all();
  response.send(notes.map((note) => note.text).join('\n'));
});
app.post('/notes', express.text(), (request, response) => {
  database?.prepare('INSERT INTO note (text) VALUES (?)').run(request.body);
  frontPage(request, response);
});

if (version.fault === 'exits') throw new Error('this version cannot start');
if (version.fault === 'hangs') {
  setInterval(() => {}, 1000);
} else {
  const server = app.listen(process.env.PORT);
  // The first process of a container has no default action for a signal.
  process.on('SIGTERM', () => server.close(() => process.exit()));
}
