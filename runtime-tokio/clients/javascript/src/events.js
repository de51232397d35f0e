// Events: publishing and subscribing.

import { follow } from './streams.js';
import { bytes, rejectUnknown, repeated, segment, unpack } from './wire.js';

/** @import { Transport } from './transport.js' */
/** @import { Bytes } from './wire.js' */

/**
 * A published message, or a marker. `live`: everything published from now on is delivered; `missed`: some messages are
 * lost, so reload your state.
 * @typedef {{ event: 'live' | 'missed' }
 *   | { event: 'message', subject: string, value: Bytes, node: string, app?: string, zone?: string }} Event
 */

/** Messages to the current subscribers on every node of the mesh, from `Client.events`. They are not stored. */
export class Events {
  #transport;

  /** @param {Transport} transport */
  constructor(transport) {
    this.#transport = transport;
  }

  /**
   * Publishes a message, at most once.
   * @param {string} subject
   * @param {Bytes} [value]
   * @param {{ app?: string, signal?: AbortSignal }} [options]
   */
  async publish(subject, value = '', { app, signal, ...unknown } = {}) {
    rejectUnknown(unknown);
    const request = { method: 'POST', path: `/v1/events/${segment(subject)}`, action: `publish to "${subject}"` };
    const query = repeated('app', app === undefined ? [] : [app]);
    await this.#transport.call({ ...request, query, body: bytes(value), expects: 'subject', signal });
  }

  /**
   * Yields `live` and then the messages that match a pattern such as `orders.*`, until `signal` aborts or the client is
   * closed. The subscription starts when the first item is requested. After a lost connection, the same node replays
   * what was missed. If another node has to take over, `missed` is yielded.
   * @param {string | readonly string[]} [subjects]
   * @param {{ apps?: readonly string[], signal?: AbortSignal }} [options]
   * @returns {AsyncGenerator<Event, void, void>}
   */
  subscribe(subjects = [], { apps = [], signal } = {}) {
    const query = [...repeated('subject', [subjects].flat()), ...repeated('app', apps)];
    let isLive = false;
    return follow(this.#transport, {
      request: { method: 'GET', path: '/v1/events', action: `subscribe to "${subjects}"`, query, signal },
      prefersSameNode: true,
      /** @returns {Event[]} */
      translate({ event, subject, value, node, app, zone }) {
        if (event === 'said') {
          return [
            { event: 'message', subject, value: unpack(value), node, ...(app && { app }), ...(zone && { zone }) },
          ];
        }
        const isNews = event === 'missed' || (event === 'live' && !isLive);
        isLive ||= event === 'live';
        return isNews ? [{ event }] : [];
      },
    });
  }
}
