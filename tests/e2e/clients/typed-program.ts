// Checked by tsc against the installed package. An expected error that does not occur fails the check.

import { createReadStream } from 'node:fs';
import { Client, QuorateError, type Bytes, type Entry, type Lock } from 'quorate';

export async function program(client: Client): Promise<Entry | undefined> {
  const revision: number = await client.withLock('job', (lock: Lock) => client.registry.put('a', '1', { fence: lock }));
  await client.store().upload('film', createReadStream('film.mkv'));
  await client.registry.txn({ compare: [['a', 'modRevision', '=', revision]], success: [{ delete: 'a' }] });
  for await (const change of client.registry.watch({ prefix: 'a' })) {
    if (change.event === 'put') change.entry.value satisfies Bytes;
    // @ts-expect-error Only some events have an entry.
    change.entry;
  }
  // @ts-expect-error A value is text or bytes.
  await client.registry.put('a', 1);
  // @ts-expect-error A version is a number.
  await client.registry.txn({ compare: [['a', 'version', '=', '1']] });
  // @ts-expect-error The option is `ttlMs`.
  await client.lock('job', { ttl: 5 });
  new QuorateError('failed', 'why').outcome satisfies string | undefined;
  return client.registry.get('a');
}
