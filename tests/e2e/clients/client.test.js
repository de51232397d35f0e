// Tests the installed npm package against real nodes.

import assert from 'node:assert/strict';
import { execFile, spawn } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { getEventListeners, once } from 'node:events';
import { readFileSync } from 'node:fs';
import https from 'node:https';
import { createInterface } from 'node:readline';
import { Readable } from 'node:stream';
import { after, test as nodeTest } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';

import { Client, LongValue, Store } from 'quorate';

import {
  PATIENCE_MS,
  deadUrl,
  eventually,
  listen,
  scripted,
  startCluster,
  startProxy,
  take,
  until,
} from './harness.js';

const AWKWARD = ['a b+c', '/a//b/', '../..', '%2F%', '?x=1&y#z', 'a:1', 'Zoë\u00a0\u2028🙂', 'a\r\nX-A: 1', '\0'];
const TTL_MS = 4_000;

const cluster = await startCluster();
const { urls } = cluster;
await cluster.ready();
const token = await cluster.dev('n1', 'token', 'create', 'tests');
for (const url of urls) await eventually(() => new Client([url], { token }).registry.get('ready'));
after(() => cluster.stop());
process.on('warning', (warning) => assert.fail(warning));

/** Defines a test that gets a client of all nodes, a function that creates more, and a proxy in front of n1. */
function test(name, body) {
  nodeTest(name, { timeout: 2 * PATIENCE_MS }, async (t) => {
    const clients = [];
    const connect = (nodes = urls, options = {}) => clients[clients.push(new Client(nodes, { token, ...options })) - 1];
    t.after(() => Promise.all(clients.map((client) => client.close())));
    await body({ t, connect, client: connect(), proxy: await startProxy(t, urls[0]) });
  });
}

const fails = (work, code, more = {}) =>
  assert.rejects(work, { name: 'QuorateError', code, outcome: undefined, ...more });
const field = async (items, name, count) => (await take(items, count)).map((item) => item[name]);
const lost = (lock) => (lock.signal.aborted ? undefined : once(lock.signal, 'abort'));
const problem = (status, code, more) => [
  status,
  'application/json',
  JSON.stringify({ code, detail: 'scripted', ...more }),
];
const stream = (...events) => [
  200,
  'text/event-stream',
  events.map(([id, data]) => `data: ${JSON.stringify(data)}\r\nid: ${id}\r\n\r\n`).join(''),
];

test('store', async ({ client }) => {
  const store = client.store();
  const tag = await store.put('s/a', '', { isNew: true });
  assert.deepEqual(await store.get('s/a'), { key: 's/a', value: '', conflict: false, tag });
  for (const wrong of ['other', `x", "${tag}`, 'x\r\ny']) await fails(store.put('s/a', '2', { tag: wrong }), 'stale');
  assert.deepEqual([await store.add('s/count', 0), await store.add('s/count', 3)], [0, 3]);
  await store.updateSet('s/set', { add: ['x', Uint8Array.of(255), 'y'] });
  await store.updateSet('s/set', { remove: ['y'] });
  assert.deepEqual(await field(store.list('s/'), 'value'), ['', 3, ['x', Uint8Array.of(255)]]);
  await fails(client.store('absent').get('s/a'), 'not_found', { missing: 'store' });
});

test('large values', async ({ client }) => {
  const [store, film] = [client.store(), randomBytes(700_000)];
  const pieces = [film.subarray(0, 10), Buffer.alloc(0), film.subarray(10)];
  for (const source of [Readable.from(pieces), new Blob(pieces), new Blob(pieces).stream()]) {
    const tag = await store.upload('film', source);
    assert.deepEqual(await store.get('film'), { key: 'film', value: new Uint8Array(film), conflict: false, tag });
  }
  assert.deepEqual(Buffer.concat(await take(store.download('film'))), film);
  const limited = client.store('main', { maxValueBytes: 1000 });
  assert.deepEqual((await limited.get('film', { download: false })).value, new LongValue(film.length));
  await fails(limited.get('film'), 'refused', { message: /maxValueBytes/ });
  await fails(take(store.download('no film')), 'not_found');
});

test('a failed upload changes nothing', async ({ client, connect }) => {
  await client.store().put('upload', 'old');
  async function* badDisk(size) {
    yield new Uint8Array(size);
    throw new Error('the source broke');
  }
  for (const size of [10, 600_000]) {
    await fails(client.store().upload('upload', badDisk(size)), 'failed', { message: /the source broke/ });
  }
  const source = Readable.from(Array(300).fill(new Uint8Array(100_000)));
  await fails(connect(urls, { token: 'wrong' }).store().upload('upload', source), 'refused');
  assert.equal((await client.store().get('upload')).value, 'old');
});

test('registry', async ({ client: { registry } }) => {
  assert.equal(await registry.get('r/a'), undefined);
  const revision = await registry.put('r/a', '', { ifRevision: 0 });
  const entry = { key: 'r/a', value: '', createRevision: revision, modRevision: revision, version: 1 };
  assert.deepEqual(await registry.get('r/a'), entry);
  for (const ifRevision of [0, revision - 1]) await fails(registry.put('r/a', '2', { ifRevision }), 'stale');
  const binary = Uint8Array.of(114, 47, 255);
  const failed = await registry.txn({ compare: [['r/a', 'modRevision', '>', revision]], failure: [{ get: 'r/a' }] });
  assert.deepEqual([failed.succeeded, failed.results], [false, [entry]]);
  const success = [{ put: binary, value: binary }, { delete: 'r/a' }, { delete: 'r/b' }, { get: 'r/none' }];
  const done = await registry.txn({ compare: [['r/a', 'value', '=', '']], success });
  assert.deepEqual([done.succeeded, done.results], [true, [1, true, false, undefined]]);
  const changes = registry.watch({ prefix: 'r/', fromRevision: revision });
  assert.deepEqual(await field(changes, 'event', 4), ['live', 'put', 'put', 'deleted']);
  const unknown = registry.watch({ prefix: 'r/', fromRevision: revision + 1e9 });
  assert.deepEqual(await field(unknown, 'event', 3), ['reset', 'now', 'live']);
  assert.deepEqual([await registry.delete(binary), await registry.delete(binary)], [true, false]);
});

test('a listing spans pages', async ({ client: { registry } }) => {
  const keys = Array.from({ length: 1100 }, (_, n) => `page/${1000 + n}`);
  for (let start = 0; start < keys.length; start += 100) {
    await registry.txn({ success: keys.slice(start, start + 100).map((put) => ({ put, value: 'x' })) });
  }
  assert.deepEqual(await field(registry.list('page/', { keysOnly: true }), 'key'), keys);
});

test('text stays text', async ({ client }) => {
  for (const text of AWKWARD) {
    await client.store().put(`t/${text}`, text);
    await client.registry.put(`t/${text}`, text);
  }
  const name = AWKWARD.join('');
  await client.registry.put('fenced', '1', { fence: await client.campaign(name, name) });
  assert.equal((await client.holder(name)).value, name);
  const sorted = AWKWARD.toSorted();
  assert.deepEqual(await field(client.store().list('t/'), 'value'), sorted);
  assert.deepEqual(
    await field(client.registry.watch({ prefix: 't/' }), 'key', 9),
    sorted.map((text) => `t/${text}`),
  );
  const meta = { note: 'a+b &all=x#%41' };
  await client.services.register('text', 'one', { port: 1, meta });
  assert.equal((await client.services.find('text', { meta })).length, 1);
  for (const name of ['..', '', 'a/../b', 'a?app=b', 'a#b']) await fails(client.services.find(name), 'usage');
});

test('wrong arguments are explained', async ({ client, connect }) => {
  assert.throws(() => connect(['localhost:4480']), /like http:/);
  assert.throws(() => connect(urls[0]), /must be an array/);
  assert.throws(
    () => connect(urls, { token: 'secret\nx' }),
    ({ message }) => !message.includes('secret'),
  );
  await assert.rejects(client.registry.put('a', '1', { if_revision: 0 }), /not an option/);
  await assert.rejects(client.registry.txn({ then: [] }), /not an option/);
  await assert.rejects(client.lock('a', { ttlMs: NaN }), RangeError);
  await fails(client.lock('short', { ttlMs: 1 }), 'usage');
});

test('a lock excludes and fences', async ({ client, connect }) => {
  const first = await client.lock('job');
  await client.registry.put('job/owner', 'first', { lease: first.lease, fence: first });
  for (const waitMs of [0, 200]) await fails(connect().lock('job', { waitMs }), 'timed_out');
  await assert.rejects(connect().lock('job', { signal: AbortSignal.timeout(300) }), { name: 'TimeoutError' });
  assert.ok((await first.release()) && !first.held && !first.wasLost);
  // The candidates that gave up have left the queue.
  assert.deepEqual([await client.holder('job'), await client.registry.get('job/owner')], [undefined, undefined]);
  const second = await client.lock('job', { waitMs: 0 });
  assert.ok(second.token > first.token);
  await first.release();
  await fails(client.registry.put('job/result', 'late', { fence: first }), 'old_token');
  await fails(client.registry.txn({ success: [{ delete: 'job/result' }], fence: first }), 'old_token');
  await client.registry.put('job/result', 'current', { fence: second });
});

test('contenders share one client and one signal', async ({ client }) => {
  const { signal } = new AbortController();
  const increment = async () => {
    const entry = await client.registry.get('counter', { signal });
    await client.registry.put('counter', String(Number(entry?.value ?? 0) + 1), { signal });
  };
  await Promise.all(Array.from({ length: 12 }, () => client.withLock('counter', increment, { signal, ttlMs: 30_000 })));
  assert.equal((await client.registry.get('counter')).value, '12');
  assert.equal(getEventListeners(signal, 'abort').length, 1);
});

test('election and stepping down', async ({ client, connect }) => {
  const leaders = client.observe('scheduler', { intervalMs: 50 });
  assert.deepEqual(await take(leaders, 1), [undefined]);
  const ada = await client.campaign('scheduler', 'ada', { ttlMs: TTL_MS });
  assert.deepEqual(await field(leaders, 'value', 1), ['ada']);
  const [successor, stepdown] = [connect().campaign('scheduler', 'ben'), cluster.dev('n2', 'stepdown', 'scheduler')];
  await lost(ada);
  assert.match(ada.signal.reason.message, /step down/);
  await Promise.all([ada.release(), stepdown]);
  assert.ok((await successor).token > ada.token);
  assert.equal((await until(leaders, Boolean)).value, 'ben');
});

test('services', async ({ t, client: { services }, connect }) => {
  const changes = services.watch('web');
  assert.deepEqual(await take(changes, 1), [{ event: 'live' }]);
  const definition = { address: 'web.example', ttlMs: 30_000 };
  const replaced = await services.register('web', 'web-1', { ...definition, port: 80 });
  const current = await services.register('web', 'web-1', { ...definition, port: 81, tags: ['public'] });
  assert.equal(await replaced.deregister(), false);
  assert.deepEqual(
    (await services.find('web', { tags: ['public'] })).map(({ port }) => port),
    [81],
  );
  assert.deepEqual(await services.find('web', { tags: ['public', 'other'] }), []);
  assert.equal((await services.list()).find(({ name }) => name === 'web').healthy, 1);
  assert.ok(await current.deregister());
  assert.equal((await until(changes, ({ event }) => event === 'deleted')).instance.port, 81);
  assert.equal(await services.deregister('web', 'web-1'), false);
  // A check runs on the node's machine, so it does not move to another node.
  const checked = { port: 80, check: `tcp:${cluster.port + 11}` };
  await fails(connect([await deadUrl(t), ...urls]).services.register('db', 'db-1', checked), 'unreachable');
});

test('events resume on the same node', async ({ client, connect, proxy }) => {
  const events = connect([proxy.url, urls[1]]).events.subscribe(['orders.*', 'bills.>']);
  assert.deepEqual(await take(events, 1), [{ event: 'live' }]);
  await client.events.publish('other', 'ignored');
  for (const [subject, value] of [
    ['orders.new', Uint8Array.of(255, 10, 10)],
    ['bills.a.b', ''],
  ]) {
    proxy.cut();
    await client.events.publish(subject, value, { app: 'shop' });
    const [{ node, ...received }] = await take(events, 1);
    assert.deepEqual(received, { event: 'message', subject, value, app: 'shop' });
  }
});

test('close releases everything and lets the program exit', async ({ client }) => {
  await client.lock('taken');
  const source = `
    import { Client } from 'quorate';
    const client = new Client();
    const lock = await client.lock('closing', { ttlMs: 600_000 });
    await client.registry.put('closing', 'x', { lease: (await client.lease({ ttlMs: 600_000 })).id });
    await client.services.register('closing', 'one', { port: 1, ttlMs: 600_000 });
    const changes = client.registry.watch({ prefix: 'quiet/' });
    await changes.next();
    const pending = [changes.next().then(({ done }) => done), client.lock('taken').catch(({ code }) => code)];
    await new Promise((resolve) => setTimeout(resolve, 200));
    await client.close();
    console.log(JSON.stringify([lock.held, ...(await Promise.all(pending))]));`;
  const options = { env: { ...process.env, QUORATE_URL: urls[0], QUORATE_ACCESS_TOKEN: token }, timeout: PATIENCE_MS };
  const done = await promisify(execFile)(process.execPath, ['--input-type=module', '-e', source], options);
  assert.deepEqual(done, { stdout: '[false,true,"usage"]\n', stderr: '' });
  assert.deepEqual([await client.holder('closing'), await client.registry.get('closing')], [undefined, undefined]);
  await eventually(async () => (await client.services.find('closing')).length === 0);
});

test('a watch ends with its signal, and fails with its token', async ({ client, connect }) => {
  const controller = new AbortController();
  const aborted = client.store().watch({ prefix: 'quiet/', signal: controller.signal });
  await take(aborted, 1);
  const rest = take(aborted);
  controller.abort();
  assert.deepEqual(await rest, []);
  const limited = await cluster.dev('n1', 'token', 'create', 'limited', '--prefix', 'mine/');
  const changes = connect([urls[0]], { token: limited }).registry.watch({ prefix: 'mine/' });
  await take(changes, 1);
  await cluster.dev('n1', 'token', 'revoke', limited);
  await client.registry.put('mine/key', '1');
  await fails(changes.next(), 'refused');
});

test('a write-only token can count, and large counters are exact', async ({ connect }) => {
  const writer = await cluster.dev('n1', 'token', 'create', 'writer', '--write-only');
  assert.equal(await connect([urls[0]], { token: writer }).store().add('big/count', 2 ** 53 - 1), undefined);
  const [store, exact] = [connect([urls[0]]).store(), 2n ** 53n + 1n];
  assert.equal(await store.add('big/count', 2), exact);
  await store.put('big/text', `{"value":${exact}}`);
  assert.equal((await store.get('big/count'))?.value, exact);
  assert.deepEqual((await take(store.list('big/'))).map((item) => item.value), [exact, `{"value":${exact}}`]);
  assert.equal(await store.add('big/count', -exact), 0);
  await assert.rejects(store.add('big/count', 2 ** 53), RangeError);
});

test('unreachable and untrusted nodes are skipped', async ({ t, client, connect }) => {
  const dead = await deadUrl(t);
  const server = https.createServer({
    cert: readFileSync(process.env.TEST_CERTIFICATE),
    key: readFileSync(process.env.TEST_KEY),
  });
  const nodes = [dead, (await listen(server)).replace('http', 'https'), ...urls];
  t.after(() => server.close());
  assert.equal(await connect(nodes).store().add('skipped'), 1);
  await connect(nodes)
    .store()
    .upload('skipped upload', Readable.from(['a', 'b', 'c'].map((text) => Buffer.from(text))));
  assert.deepEqual(await field(client.store().list('skipped'), 'value'), [1, 'abc']);
  await fails(connect([dead]).registry.put('a', '1'), 'unreachable', { message: new RegExp(`key "a".*${dead}`) });
});

test('a write with an unknown outcome is not repeated', async ({ client, connect, proxy }) => {
  const events = client.events.subscribe('once');
  await take(events, 1);
  const lossy = () => connect([proxy.url, urls[0]]);
  const unknown = (write) => fails(write, 'unreachable', { outcome: 'unknown', message: /may have been applied/ });
  proxy.dropsAnswerTo = '/v1/';
  await unknown(lossy().store().add('once'));
  await unknown(lossy().registry.put('once', '1'));
  await unknown(lossy().registry.txn({ success: [{ put: 'once', value: '2' }] }));
  await unknown(lossy().events.publish('once', 'first'));
  // A read is repeated.
  assert.equal((await lossy().registry.get('once')).version, 2);
  assert.equal((await client.store().get('once')).value, 1);
  await client.events.publish('once', 'second');
  assert.deepEqual(await field(events, 'value', 2), ['first', 'second']);
});

test('only a definite failure moves a write', async ({ t, client, connect }) => {
  const put = async (...responses) => {
    const servers = await Promise.all(responses.map((response) => scripted(t, response)));
    return connect([...servers.map(({ url }) => url), ...urls]).registry.put('moved', '1');
  };
  const outcome = 'unknown';
  await fails(put(problem(503, 'unreachable', { outcome })), 'unreachable', { outcome });
  await fails(put([503, 'text/html', '<html>']), 'failed', { outcome });
  await fails(put([200, 'application/json', '{}']), 'failed', { outcome });
  assert.equal(await client.registry.get('moved'), undefined);
  assert.ok(await put(problem(503, 'unreachable'), problem(409, 'refused')));
});

test('a silent node times out', async ({ connect, proxy }) => {
  proxy.isSilent = true;
  await fails(
    connect([proxy.url, ...urls], { timeoutMs: 500 })
      .store()
      .add('silent'),
    'unreachable',
    { outcome: 'unknown' },
  );
  assert.equal(
    await connect([proxy.url, ...urls], { timeoutMs: 1_000 })
      .store()
      .get('silent'),
    undefined,
  );
});

test('a download resumes', async ({ client, connect, proxy }) => {
  const [store, film] = [connect([proxy.url]).store(), randomBytes(1_000_000)];
  await client.store().put('resumed', film);
  proxy.cutsAfter = 300_000;
  assert.deepEqual(Buffer.concat(await take(store.download('resumed'))), film);
  assert.ok(proxy.connections >= 4);
  const pieces = store.download('resumed');
  await take(pieces, 1);
  await client.store().put('resumed', film.toReversed());
  await fails(take(pieces), 'stale');
});

test('a lock survives lost answers', async ({ client, connect, proxy }) => {
  for (const request of ['POST /v1/registry/leases', 'POST /v1/registry/name', 'DELETE']) {
    proxy.dropsAnswerTo = request;
    const lock = await connect([proxy.url, ...urls]).lock('lossy', { ttlMs: 60_000, waitMs: 10_000 });
    assert.equal((await client.holder('lossy')).token, lock.token);
    assert.deepEqual([await lock.release(), await client.holder('lossy')], [true, undefined]);
  }
});

test('a holder knows before its successor starts', async ({ client, connect, proxy }) => {
  const retried = [];
  const isolated = connect([proxy.url], { onRetry: (error) => retried.push(error.code) });
  const lock = await isolated.lock('cut off', { ttlMs: TTL_MS });
  const registration = await isolated.services.register('cut-off', 'one', { port: 1, ttlMs: 2_000 });
  proxy.isSilent = true;
  await client.lock('cut off');
  assert.ok(lock.signal.aborted);
  await eventually(async () => registration.error && (await client.services.find('cut-off')).length === 0);
  assert.ok(retried.includes('unreachable'));
  proxy.isSilent = false;
  // A registration recovers, and a lock does not.
  await eventually(async () => (await client.services.find('cut-off')).length === 1);
  assert.throws(() => lock.check(), { code: 'lost', message: /not renewed in time/ });
});

test('a holder notices when others end its lock', async ({ client }) => {
  const ended = (path) => async (lock) => {
    const headers = { Authorization: `Bearer ${token}` };
    await (await fetch(`${urls[0]}/v1/registry/${path(lock)}`, { method: 'DELETE', headers })).text();
    await lost(lock);
  };
  const run = (name, path, message) =>
    fails(client.withLock(name, ended(path), { ttlMs: TTL_MS }), 'lost', { message });
  await Promise.all([
    run('revoked', ({ lease }) => `leases/${lease}`, /was revoked|another client/),
    run('released', (lock) => `names/released?token=${lock.token}`, /another client/),
  ]);
});

test('a blocked event loop loses its lock', async ({ client }) => {
  const lock = await client.lock('blocked', { ttlMs: 2_000 });
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1_810);
  assert.ok(!lock.held && lock.signal.aborted);
});

test('a waiter replaces its expired lease', async ({ client, connect, proxy }) => {
  const first = await client.lock('queue');
  const waiter = connect([proxy.url]).lock('queue', { ttlMs: 2_000 });
  await eventually(() => proxy.connections > 1);
  proxy.dropsAnswerTo = '/v1/';
  proxy.cut();
  await sleep(2_000);
  await first.release();
  proxy.dropsAnswerTo = undefined;
  assert.ok(await client.registry.put('queue', 'mine', { fence: await waiter }));
});

test('a registry watch resumes within a transaction', async ({ client, connect, proxy }) => {
  const changes = connect([proxy.url]).registry.watch({ prefix: 'cut/' });
  await take(changes, 1);
  proxy.cutsAfter = 1500;
  const keys = Array.from({ length: 40 }, (_, n) => `cut/${10 + n}`);
  await client.registry.txn({ success: keys.map((put) => ({ put, value: 'x' })) });
  await client.registry.put('cut/end', 'x');
  assert.deepEqual(await field(changes, 'key', 41), [...keys, 'cut/end']);
  assert.ok(proxy.connections > 2);
});

test('a registry watch restarts its listing', async ({ t, connect }) => {
  const entry = (event, key, revision) => ({ event, key, value: '', revision, mod_revision: revision });
  // `b` is on a later page, and changed twice after the first page was read.
  const listing = [
    ['0', entry('now', 'b', 7)],
    ['6.0', { event: 'live', from: 6 }],
  ];
  const { url, ids } = await scripted(
    t,
    stream(['0', entry('now', 'gone', 1)]),
    stream(...listing, ...[6, 7, 8].map((revision) => [revision, entry('put', 'b', revision)])),
    stream(['0', { event: 'reset' }], ['20.0', { event: 'live', from: 20 }]),
  );
  const changes = await take(connect([url]).registry.watch(), 7);
  assert.deepEqual(
    changes.map(({ event }) => event),
    ['now', 'reset', 'now', 'live', 'put', 'reset', 'live'],
  );
  assert.deepEqual([changes[4].revision, ids], [8, [undefined, undefined, '8']]);
});

test('a watch leaves a node without quorum', async ({ t, connect }) => {
  // The event behind the heartbeat must not be reached.
  const idle = [200, 'text/event-stream', ':\n\ndata: {"event":"reset"}\n\n'];
  const { url } = await scripted(t, idle, problem(503, 'unreachable'));
  assert.deepEqual(await field(connect([url, ...urls]).registry.watch({ key: 'ready' }), 'event', 1), ['now']);
});

test('everything continues when a node is killed', async ({ t, client, connect, proxy }) => {
  // The standalone store's own test waits for the same kill. Its check of `owner` expects a mesh without a cluster.
  const source = readFileSync('test.js', 'utf8').replace('./quorate.js', 'quorate').replace('=== 409', '=== 404');
  const command = ['--input-type=module', '-e', source, 'test.js', ...urls.slice(0, 2)];
  const program = spawn(process.execPath, command, { stdio: ['ignore', 'pipe', 'inherit'] });
  t.after(() => program.kill());
  const printed = createInterface(program.stdout)[Symbol.asyncIterator]();
  assert.deepEqual(await take(printed, 1), ['watching']);

  const survivor = connect(urls.slice(1));
  const lock = await client.lock('kill', { ttlMs: 12_000 });
  // For this lock, the node falls silent without closing its connections.
  const stalled = await connect([proxy.url, urls[1]]).lock('stall', { ttlMs: 12_000 });
  proxy.isSilent = true;
  await client.services.register('kill', 'stays', { port: 1, address: 'stays.example', ttlMs: 12_000 });
  const leaving = await survivor.services.register('kill', 'leaves', {
    port: 2,
    address: 'leaves.example',
    ttlMs: 60_000,
  });
  await eventually(
    async () => (await survivor.store().get('a/new')) && (await client.services.find('kill')).length === 2,
  );
  const [entries, instances] = [client.registry.watch({ prefix: 'kill/' }), client.services.watch('kill')];
  const events = client.events.subscribe('kill');
  for (const changes of [entries, instances, events]) await until(changes, ({ event }) => event === 'live');
  const revisions = [await client.registry.put('kill/key', 'before')];

  await cluster.dev('kill', 'n1');
  const killedAt = performance.now();
  // A failure of the leader can leave the outcome of a write unknown, so wait for the next one.
  await eventually(() => survivor.registry.put('ready', 'yes'));
  for (const n of ['0', '1', '2']) revisions.push(await client.registry.put('kill/key', n, { fence: lock }));
  assert.deepEqual(await field(entries, 'revision', 4), revisions);
  await new Store([urls[1]]).delete('a/new');
  assert.deepEqual(await take(printed, 1), ['done']);
  await leaving.deregister();
  // The renewals of `stays` now come from another node.
  const { event, instance } = await until(instances, (change) => change.instance.id !== 'stays');
  assert.deepEqual([event, instance.id], ['deleted', 'leaves']);
  assert.deepEqual(await take(events, 1), [{ event: 'missed' }]);
  await sleep(killedAt + 11_000 - performance.now());
  lock.check();
  stalled.check();
  assert.deepEqual(
    (await survivor.services.find('kill')).map(({ id }) => id),
    ['stays'],
  );
});
