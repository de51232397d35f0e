// Tests the proof verifier against a real node. Run by `tests/processes/proofs.rs`, which passes the URL of an
// untrusted node, and the root that a trusted one has published.

import assert from 'node:assert/strict';
import process from 'node:process';

import { Store, verifyProof } from './quorate.js';
import { ownerHeaders } from './src/owner.js';

const [url, root] = [process.argv[2], JSON.parse(process.argv[3])];
const store = new Store([url]);
const trust = { storeId: root.store, signers: [root.signing_key] };
const refused = (/** @type {string} */ reason) => ({ code: 'invalid_proof', details: { reason } });

const { items, root: hash } = await store.prove({ prefix: '' }, trust);
assert.equal(hash, root.root);
assert.deepEqual(items.slice(1), [
  { key: 'colour', type: 'register', value: 'green' },
  { key: 'count', type: 'counter', value: -3 },
  { key: 'guests', type: 'set', value: ['ada', 'ben'] },
]);
assert.deepEqual([items[0].type, Reflect.get(Object(items[0].value), 'length')], ['blob', 300_000]);
for (const item of items) assert.deepEqual((await store.prove({ key: item.key }, trust)).items, [item]);
assert.deepEqual((await store.prove({ prefix: 'co' }, trust)).items, items.slice(1, 3));
for (const query of [{ key: 'co' }, { key: '' }, { key: Uint8Array.of(255) }, { prefix: 'colours' }]) {
  assert.deepEqual((await store.prove(query, trust)).items, []);
}

const query = { key: 'colour' };
const other = '11'.repeat(32);
await assert.rejects(store.prove(query, { ...trust, storeId: other }), refused('wrong_store'));
await assert.rejects(store.prove(query, { ...trust, signers: [other] }), refused('untrusted'));
const two = { ...trust, signers: [root.signing_key, other], threshold: 2, roots: [root.signed_root] };
await assert.rejects(store.prove(query, two), refused('untrusted'));
await assert.rejects(store.prove(query, { ...trust, threshold: 0 }), RangeError);
await assert.rejects(store.prove(query, { ...trust, maxAgeMs: NaN }), RangeError);
const signedMs = root.signatures[0].time_ms;
await store.prove(query, { ...trust, maxAgeMs: 5, nowMs: signedMs + 5, roots: [root.signed_root] });
for (const nowMs of [signedMs + 6, signedMs - 3_600_000]) {
  await assert.rejects(store.prove(query, { ...trust, maxAgeMs: 5, nowMs }), refused('expired'));
}

for (const [path, query] of /** @type {const} */ ([
  ['proofs/colour', { key: 'colour' }],
  ['proofs/cold', { key: 'cold' }],
  ['proofs?prefix=co', { prefix: 'co' }],
])) {
  const { proof } = await (await fetch(`${url}/v1/stores/main/${path}`, { headers: ownerHeaders(url) })).json();
  await assert.rejects(verifyProof(proof, { key: 'other' }, trust), refused('wrong_query'));
  const original = Buffer.from(proof, 'base64url');
  const altered = [Buffer.concat([original, Buffer.of(0)])];
  for (let index = 0; index < original.length; index += 1) {
    altered.push(original.subarray(0, index));
    for (let bit = 0; bit < 8; bit += 1) altered.push(Buffer.from(original.with(index, original[index] ^ (1 << bit))));
  }
  for (const bytes of altered) {
    await assert.rejects(verifyProof(bytes.toString('base64url'), query, trust), { code: 'invalid_proof' });
  }
}
