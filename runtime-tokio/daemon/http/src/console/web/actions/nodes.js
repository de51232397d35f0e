// Actions on nodes and on the cluster's membership.

import { send, url } from '../lib/api.js';
import { counted, option, quorate, short, words } from '../lib/format.js';
import { nodeName } from '../lib/status.js';
import { ask, revealed } from '../parts/dialog.js';
import { command } from '../parts/layout.js';
import { html } from '../vendor/lit-html/lit-html.js';

/** @param {NodeHealth} node */
export function drain({ node, apps }) {
  const name = nodeName(node);
  ask({
    title: `Drain ${name}?`,
    text: `It runs ${counted(apps.length, 'application')}. Every instance that can run elsewhere moves, and a singleton is down while it does. The node gets no new instances until it is uncordoned.`,
    verb: 'Drain',
    isDestructive: true,
    command: () => quorate('node', 'drain', name),
    run: async () => {
      /** @type {Reply<'drainNode'>} */
      const { apps = [] } = await send('POST', url`/v1/nodes/${node}/drain`);
      if (apps.length === 0) return `${name} is drained.`;
      const text = `These applications can run nowhere else, and would stop with it: ${apps.join(', ')}.`;
      return { title: `${name} is not empty`, text };
    },
  });
}

/** @param {NodeHealth} node */
export function cordon({ node }) {
  const name = nodeName(node);
  ask({
    title: `Cordon ${name}?`,
    text: 'It gets no new instances. Those that run there stay.',
    verb: 'Cordon',
    command: () => quorate('node', 'cordon', name),
    run: () => send('POST', url`/v1/nodes/${node}/cordon`).then(() => `${name} is cordoned.`),
  });
}

/** @param {NodeHealth} node */
export function uncordon({ node }) {
  const name = nodeName(node);
  ask({
    title: `Uncordon ${name}?`,
    text: 'Instances can be placed on it again.',
    verb: 'Uncordon',
    command: () => quorate('node', 'uncordon', name),
    run: () => send('POST', url`/v1/nodes/${node}/uncordon`).then(() => `${name} accepts instances.`),
  });
}

/** @param {NodeHealth} node */
export function label({ node, labels }) {
  const name = nodeName(node);
  const keyOf = (/** @type {string} */ it) => it.split('=')[0];
  const changes = (/** @type {string} */ text) => {
    const keys = words(text).map(keyOf);
    // Sending an unchanged label would undo what somebody else has done to it meanwhile.
    const add = words(text).filter((it) => !labels.includes(it));
    return { add, remove: labels.map(keyOf).filter((it) => !keys.includes(it)) };
  };
  ask({
    title: `Labels of ${name}`,
    text: 'Placement constraints refer to labels, so a change can move applications.',
    verb: 'Save',
    fields: [
      { name: 'text', label: 'Labels', value: labels.join(' '), hint: 'Such as: disk=ssd rack=a', isOptional: true },
    ],
    command: ({ text }) => {
      const { add, remove } = changes(text);
      return quorate('node', 'label', name, ...add, ...remove.flatMap((it) => ['--remove', it]));
    },
    run: ({ text }) => send('POST', url`/v1/nodes/${node}/labels`, changes(text)).then(() => 'The labels were saved.'),
  });
}

/** @param {NodeHealth} node */
export function rename({ node, name }) {
  ask({
    title: `Rename ${nodeName(node)}`,
    text: 'All members show the name, and accept it in place of the id.',
    verb: 'Rename',
    fields: [{ name: 'name', label: 'Name', value: name ?? '' }],
    command: (values) => quorate('name', short(node), values.name),
    run: (values) => send('PUT', url`/v1/aliases/${node}`, values).then(() => 'The node was renamed.'),
  });
}

/** @param {NodeHealth} node */
export function makeLeader({ node }) {
  const name = nodeName(node);
  ask({
    title: `Make ${name} the leader?`,
    text: 'Requests to the registry wait while the leadership changes hands.',
    verb: 'Make leader',
    command: () => quorate('cluster', 'transfer-leader', name),
    run: () => send('POST', url`/v1/nodes/${node}/transfer-leader`).then(() => `${name} leads the cluster.`),
  });
}

/** @param {NodeHealth} node */
export function promote({ node }) {
  const name = nodeName(node);
  ask({
    title: `Make ${name} a voter?`,
    text: 'It then counts towards the quorum.',
    verb: 'Make voter',
    command: () => quorate('cluster', 'promote', name),
    run: () => send('POST', url`/v1/cluster/members/${node}/promote`).then(() => `${name} is a voter.`),
  });
}

/** @param {NodeHealth} node */
export function addToCluster({ node }) {
  const name = nodeName(node);
  /** @type {[string, string][]} */
  const options = [
    ['voter', 'Voter: stores data and votes'],
    ['learner', 'Learner: stores data'],
    ['witness', 'Witness: votes'],
  ];
  ask({
    title: `Add ${name} to the cluster`,
    text: 'A member of the cluster can run commands on every node that runs applications.',
    verb: 'Add',
    fields: [{ name: 'role', label: 'Role', options }],
    command: ({ role }) => quorate('cluster', 'add', name, ...(role === 'voter' ? [] : [`--${role}`])),
    run: (values) => send('PUT', url`/v1/cluster/members/${node}`, values).then(() => `${name} was added.`),
  });
}

/** @param {NodeHealth} node */
export function removeFromCluster({ node }) {
  const name = nodeName(node);
  ask({
    title: `Remove ${name} from the cluster?`,
    text: 'It no longer votes, stores the registry or runs applications, and the cluster may tolerate fewer failures. It stays in the mesh.',
    verb: 'Remove',
    isDestructive: true,
    command: () => quorate('cluster', 'remove', name),
    run: () => send('DELETE', url`/v1/cluster/members/${node}?yes=true`).then(() => `${name} was removed.`),
  });
}

/** @param {Status} status */
export function addNode(status) {
  /** @type {[string, string][]} */
  const options = [
    ['learner', 'Learner: stores data'],
    ['voter', 'Voter: stores data and votes'],
    ['none', 'None: joins only the mesh'],
  ];
  const join = quorate('up', '--join', status.address ?? 'HOST:PORT', '--secret-file', 'token', '--node-name', 'NAME');
  ask({
    title: 'Add a node',
    text: 'This creates a join token. Any machine that has it can join until it expires.',
    verb: 'Create join token',
    fields: [
      { name: 'role', label: 'Role in the cluster', options },
      { name: 'expires', label: 'Expires after', value: '1h' },
    ],
    command: ({ role, expires }) => quorate('join-token', 'create', '--role', role, ...option('--expires', expires)),
    run: async ({ role, expires }) => {
      /** @type {Reply<'createJoinToken'>} */
      const { token } = await send('POST', url`/v1/join-tokens?role=${role}&expires=${expires}`);
      const use = html`<p>On the new machine, save it as the file <code>token</code> and run this, with
        <code>--apps</code> if the node is to run applications:</p>${command(join)}`;
      return revealed('Join token', token, use);
    },
  });
}

export function createCluster() {
  ask({
    title: 'Create a cluster?',
    text: 'This node becomes its only voter. If other nodes already have a cluster, add this node to that one instead.',
    verb: 'Create cluster',
    command: () => quorate('cluster', 'init'),
    run: () => send('POST', '/v1/cluster').then(() => 'The cluster was created.'),
  });
}
