// Follows a stream of server-sent events across connections and nodes.

import { QuorateError, isRefusal, isTransient, ours } from './errors.js';
import { Backoff, sleep } from './timing.js';
import { EventParser } from './wire.js';

/** @import { Request, Transport } from './transport.js' */

/** Time without data after which a stream reconnects. A node sends a heartbeat every 15 seconds. */
const SILENCE_TIMEOUT_MS = 30_000;

/**
 * One kind of watch or subscription, with its position.
 * @template T
 * @typedef {object} Stream
 * @property {Request} request
 * @property {(document: any, node: string) => T[] | Promise<T[]>} translate Returns the items that an event stands for.
 * @property {() => void} [begin] Is called before each connection.
 * @property {string} [lastId]
 * @property {boolean} [prefersSameNode] Whether only the node that sent `lastId` can resume without a gap.
 * @property {Request} [probe] A read that needs a quorum. A node that is cut off fails it, but still sends heartbeats.
 */

/**
 * Yields the stream's items until its signal aborts or the client is closed.
 * @template T
 * @param {Transport} transport
 * @param {Stream<T>} stream
 * @returns {AsyncGenerator<T, void, void>}
 */
export async function* follow(transport, stream) {
  const [nodes, backoff, { signal }] = [[...transport.nodes], new Backoff(), stream.request];
  const hasEnded = () => signal?.aborted || transport.closed.aborted;
  let refusals = 0;
  while (!hasEnded()) {
    let hasWorked = false;
    try {
      for await (const { id, document } of events(transport, stream, nodes[0])) {
        if (document !== undefined) {
          for (const item of await stream.translate(document, nodes[0])) {
            if (hasEnded()) return;
            yield item;
          }
        } else if (stream.probe && nodes.length > 1) {
          await transport.call({ ...stream.probe, node: nodes[0], signal }).catch((error) => {
            // A rate limit, for example, says nothing about the stream.
            if (ours(error).code === 'unreachable') throw error;
          });
        }
        [stream.lastId, hasWorked, refusals] = [id ?? stream.lastId, true, 0];
        backoff.reset();
      }
    } catch (thrown) {
      if (hasEnded()) return;
      const error = ours(thrown);
      refusals = isRefusal(error) ? refusals + 1 : 0;
      if (!isTransient(error) && !(refusals > 0 && refusals < nodes.length)) throw error;
      if (!(stream.prefersSameNode && hasWorked)) nodes.push(...nodes.splice(0, 1));
      await sleep(transport.retrying(error, backoff), signal, transport.closed);
    }
  }
}

/**
 * Yields the events of one connection, and throws when it ends.
 * @param {Transport} transport
 * @param {Stream<unknown>} stream
 * @param {string} node
 */
async function* events(transport, stream, node) {
  stream.begin?.();
  const { request, lastId } = stream;
  const exchange = await transport.open(lastId ? { ...request, headers: { 'Last-Event-ID': lastId } } : request, node);
  try {
    if (!exchange.headers.get('Content-Type')?.startsWith('text/event-stream')) throw exchange.foreign();
    const parser = new EventParser();
    for (let chunk; (chunk = await exchange.read(SILENCE_TIMEOUT_MS));) yield* parser.feed(chunk);
  } catch (error) {
    throw error instanceof SyntaxError ? exchange.foreign() : error;
  } finally {
    exchange.close();
  }
  throw new QuorateError('unreachable', `cannot ${request.action}: ${node} ended the stream`);
}
