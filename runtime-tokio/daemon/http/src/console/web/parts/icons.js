// Line icons on a grid of 24 units.

import { html } from '../vendor/lit-html/lit-html.js';

const PATHS = {
  overview: 'M4 4h7v9H4zM15 4h5v5h-5zM15 13h5v7h-5zM4 17h7v3H4z',
  status: 'M3 12h4l3-7 4 14 3-7h4',
  apps: 'M12 3l8 4.5v9L12 21l-8-4.5v-9zM4 7.5l8 4.5 8-4.5M12 12v9',
  nodes: 'M4 4h16v6H4zM4 14h16v6H4zM8 7h.01M8 17h.01',
  services: 'M9 3h6v5H9zM3 16h6v5H3zM15 16h6v5h-6zM12 8v4M6 16v-4h12v4',
  registry: 'M9 6h11M9 12h11M9 18h11M4 6h1M4 12h1M4 18h1',
  stores: 'M4 6c0-4 16-4 16 0S4 10 4 6v12c0 4 16 4 16 0V6M4 12c0 4 16 4 16 0',
  backups: 'M3 4h18v5H3zM5 9v11h14V9M10 13h4',
  zones: 'M12 3a9 9 0 100 18 9 9 0 000-18zM3 12h18M12 3c-5 5-5 13 0 18 5-5 5-13 0-18',
  rollouts: 'M12 16V4M7 9l5-5 5 5M4 16v4h16v-4',
  mirrors: 'M9 9h11v11H9zM15 5V4H4v11h1',
  secrets: 'M5 11h14v9H5zM8 11V8a4 4 0 018 0v3M12 15v1',
  tokens: 'M8 11a4.5 4.5 0 100 9 4.5 4.5 0 000-9zM11.5 12.5L20 4M16 8l3 3',
  audit: 'M6 3h9l4 4v14H6zM10 12h5M10 16h5',
  folder: 'M3 6h7l2 2h9v11H3z',
  menu: 'M4 6h16M4 12h16M4 18h16',
  good: 'M12 3a9 9 0 100 18 9 9 0 000-18zM8 12l3 3 5-6',
  warn: 'M12 4l9.5 16h-19zM12 10v4M12 17h.01',
  bad: 'M12 3a9 9 0 100 18 9 9 0 000-18zM9 9l6 6M15 9l-6 6',
  idle: 'M12 3a9 9 0 100 18 9 9 0 000-18zM12 11v5M12 8h.01',
};

/** @typedef {keyof typeof PATHS} Icon */

/** @param {Icon} name */
export function icon(name) {
  return html`<svg class="icon" viewBox="0 0 24 24" aria-hidden="true"><path d=${PATHS[name]}></path></svg>`;
}

export const LOGO = html`<svg class="logo" viewBox="0 0 32 32" aria-hidden="true">
  <circle cx="16" cy="8" r="5.5"></circle><circle cx="7" cy="23" r="5.5"></circle>
  <circle cx="25" cy="23" r="5.5" opacity=".45"></circle>
</svg>`;
