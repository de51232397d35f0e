// Tests the client against real nodes. Run by `tests/processes/clients.rs`, which passes two nodes of a mesh.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';
import process from 'node:process';

import { LongValue, QuorateError, Store, partition } from './quorate.js';

const keys = ['', 'a', 'user-1', 'Zoë'];
assert.deepEqual(keys.map((key) => partition(key)), [0, 67, 20, 42]);
const nodes = process.argv.slice(2);
// An unreachable node is skipped.
const stopped = createServer().listen(0, '127.0.0.1');
await once(stopped, 'listening');
const unreachable = `http://127.0.0.1:${/** @type {import('node:net').AddressInfo} */ (stopped.address()).port}`;
await once(stopped.close(), 'close');
await assert.rejects(new Store([unreachable, ...nodes]).delete('a/b c'), { status: 404 });
const store = new Store(nodes);
assert.equal(await store.get('a/b c'), undefined);
await assert.rejects(new Store(nodes, { name: 'nosuch' }).get('a/b c'), { missing: 'store' });
const tag = await store.put('a/b c', '<1>', { isNew: true });
assert.deepEqual(await store.get('a/b c'), { key: 'a/b c', value: '<1>', conflict: false, tag });
const stale = (/** @type {unknown} */ error) => error instanceof QuorateError && error.code === 'stale';
await assert.rejects(store.put('a/b c', '2', { isNew: true }), stale);
await assert.rejects(store.delete('a/b c', { tag: 'x' }), stale);
for (const write of [
  (/** @type {object} */ options) => store.put('a/b c', '2', options),
  (/** @type {object} */ options) => store.upload('a/b c', new Blob(['2']), options),
  (/** @type {object} */ options) => store.delete('a/b c', options),
  (/** @type {object} */ options) => store.add('count', 1, options),
  (/** @type {object} */ options) => store.updateSet('colours', options),
]) {
  await assert.rejects(write({ etag: 'x' }), { name: 'TypeError', message: /`etag`/ });
}
await store.put(Uint8Array.of(97, 47, 255), Uint8Array.of(255));
assert.deepEqual([await store.add('count', 3), await store.add('count', -1)], [3, 2]);
for (const n of ['0', '1', '2']) await store.put(`many/${n}`, n);
const listed = [];
for await (const { value } of store.list('many/')) listed.push(value);
assert.deepEqual(listed, ['0', '1', '2']);

// Blobs.
const film = Uint8Array.from({ length: 300_000 }, (_, n) => n);
const slashed = new Store([`${nodes[0]}/`]);
for (const value of ['\ufeffé'.repeat(60_000), film]) {
  const tag = await slashed.put('long/film', value);
  assert.deepEqual(await slashed.get('long/film'), { key: 'long/film', value, conflict: false, tag });
}
assert.deepEqual((await store.list('long/').next()).value?.value, film);
assert.deepEqual((await store.list('long/', { download: false }).next()).value?.value, new LongValue(film.length));
const films = store.watch({ prefix: 'long/' });
assert.deepEqual((await films.next()).value, { event: 'now', key: 'long/film', value: film, conflict: false });
await films.return();
const refused = new Store(nodes, { token: 'wrong' }).put('long/film', new Uint8Array(30_000_000));
await assert.rejects(refused, { status: 401, outcome: undefined });
await assert.rejects(new Store([`${nodes[0]}/wrong`]).get('long/film'), { missing: 'path' });
await assert.rejects(store.put('long/film', /** @type {any} */ (5)), TypeError);

// A broken proxy: responds with the status in the first path segment, or closes the connection if that is 0.
const proxy = createServer((request, response) => {
  assert.equal(request.headers.authorization, undefined, "the owner's token is only for its node");
  const status = Number(request.url?.split('/')[1]);
  if (status === 0) response.destroy();
  else response.writeHead(status, { Connection: 'close' }).end('<html>');
}).listen(0, '127.0.0.1');
await once(proxy, 'listening');
const { port } = /** @type {import('node:net').AddressInfo} */ (proxy.address());
for (const [status, outcome] of [[0, 'unknown'], [200, 'unknown'], [504, 'unknown'], [404, undefined]]) {
  const behind = new Store([`http://127.0.0.1:${port}/${status}`]);
  await assert.rejects(behind.put('a', '1'), { name: 'QuorateError', outcome });
  await assert.rejects(behind.get('a'), { name: 'QuorateError', outcome: undefined });
}
proxy.close();

const outside = (/** @type {unknown} */ error) => error instanceof QuorateError && error.status === 409;
await assert.rejects(store.owner('shop', 'user-1'), outside);

const changes = store.watch({ prefix: 'a/' });
const next = async () => (await changes.next()).value;
assert.equal((await next())?.key, 'a/b c');
assert.deepEqual((await next())?.key, Uint8Array.of(97, 47, 255));
assert.deepEqual(await next(), { event: 'live' });
await store.put('a/new', '1');
assert.deepEqual(await next(), { event: 'changed', key: 'a/new', value: '1', conflict: false });
// The test kills the node that is being read from, and writes to the other.
console.log('watching');
let missed = await next();
while (missed?.event === 'live') missed = await next();
assert.deepEqual(missed, { event: 'deleted', key: 'a/new' });
console.log('done');
await changes.return();
