// Interprets the gateway's overview of the cluster: the state of each shard, and what has changed. Pure.

import { bytes, count, duration, some } from "./format.js";

/**
 * @typedef {object} Member
 * @property {string | null} id
 * @property {string} address
 * @property {string | null} state
 * @property {string} [region]
 * @property {string | null} zone
 * @property {string} [machine]
 * @property {string} [pod]
 * @property {string | null} version
 * @property {boolean} answered
 * @property {{ cpuPercent: number, residentBytes: number, requestsPerSecond: number } | null} load
 * @property {string | null} suspectedSince
 *
 * @typedef {object} Shard
 * @property {number} shard
 * @property {string | null} owner
 * @property {string[]} replicas
 * @property {string[]} learners
 * @property {boolean} hasLostQuorum
 * @property {number | null} term
 * @property {number | null} appliedIndex
 * @property {{ owner: string, replicas: string[] } | null} planned
 * @property {{ step: string, target: string } | null} move
 *
 * @typedef {{ id: string, percentOfMean: number, hot: boolean }} NodeLoad
 * @typedef {{ shard: number, from: string, to: string, copied: boolean, percentOfMean: number, since: string | null }} Shift
 *
 * @typedef {object} Progress Long work of a node.
 * @property {string} work
 * @property {string} title
 * @property {string | null} node
 * @property {number | null} shard
 * @property {string | null} target
 * @property {string} unit
 * @property {number} done
 * @property {number | null} total
 * @property {number | null} secondsLeft
 * @property {number | null} stalledSeconds
 *
 * @typedef {object} Cluster
 * @property {Progress[]} [progress]
 * @property {string | null} cluster
 * @property {number} planEpoch
 * @property {{ committed: number, waitsFor: string[] }} [version]
 * @property {{ shards: number, planned: number, waiting: { shard: number, reason: string }[], policy: string | null }} [splits]
 * @property {{ preferred: string[] }} [regions]
 * @property {{ paused: string | null, nodes: NodeLoad[], shifts: Shift[] }} [balance]
 * @property {Member[]} members
 * @property {{ owner: string | null } | null} system
 * @property {Finding[]} findings The worst first.
 *
 * @typedef {object} Finding
 * @property {string} code
 * @property {"critical" | "warning" | "info"} severity
 * @property {string | null} node
 * @property {string} text
 * @property {string} runbook
 *
 * @typedef {object} LocalNode A node of a one-process cluster.
 * @property {string} name
 * @property {string} address
 * @property {"running" | "draining" | "killed" | "failed"} state
 * @property {string | null} error
 *
 * @typedef {object} Overview
 * @property {Cluster} cluster
 * @property {Shard[]} shards
 * @property {import("./rates.js").Traffic} traffic
 * @property {LocalNode[]} [localNodes]
 *
 * @typedef {(node: string) => string} Namer
 * @typedef {{ tone: "good" | "warn" | "bad" | "plain", text: string }} Change
 */

/**
 * Names each node by its pod, or by a machine that it has to itself, as `berth status` does. Other nodes get the first label
 * of their host, such as `node-1`, or their address if that is ambiguous. The result takes a node's id or its address.
 * @param {Pick<Member, "id" | "address" | "pod" | "machine">[]} members
 * @returns {Namer}
 */
export function namer(members) {
  const labels = members.map(({ address }) => /^[a-z][^.:]*/i.exec(address)?.[0] ?? address);
  const isUnique = new Set(labels).size === labels.length;
  const [pods, machines] = [Map.groupBy(members, ({ pod }) => pod), Map.groupBy(members, ({ machine }) => machine)];

  /** @type {Map<string, string>} */
  const names = new Map();
  for (const [index, member] of members.entries()) {
    const { address, pod, machine } = member;
    let name = (isUnique && labels[index]) || address;
    // A pod that has replaced another may have the same name.
    if (pod) name = pods.get(pod)?.length === 1 ? pod : `${pod} (${address})`;
    else if (machine && machines.get(machine)?.length === 1) name = machine;
    names.set(keyOf(member), name).set(address, name);
  }
  return (node) => names.get(node) ?? (node.includes(":") ? node : `node ${node.slice(0, 8)}`);
}

/**
 * A member that has never answered is known only by its address.
 * @param {Pick<Member, "id" | "address">} member
 */
export function keyOf(member) {
  return member.id ?? member.address;
}

/**
 * The nodes that do not answer.
 * @param {Member[]} members
 */
export function silentOf(members) {
  return new Set(members.filter(({ answered }) => !answered).map(keyOf));
}

/**
 * Describes what failed nodes mean for a shard. The result is null if it has an owner and all its replicas.
 * @param {Shard} shard
 * @param {Set<string>} silent
 * @param {Namer} name
 * @param {boolean} [isRestoring]
 * @returns {{ tone: "warn" | "bad", label: string, text: string } | null}
 */
export function describeFailure({ owner, replicas, planned, hasLostQuorum }, silent, name, isRestoring = false) {
  const down = replicas.filter((node) => silent.has(node));
  const share = `${replicas.length - down.length} of ${replicas.length} replicas`;
  const cause = down.length ? `${some(down.map(name))} ${down.length === 1 ? "does" : "do"} not answer` : "";
  if (!owner) {
    if (isRestoring && !hasLostQuorum) {
      return { tone: "warn", label: "Restoring", text: "It serves once it is restored from the archive" };
    }
    if (!replicas.length) {
      return hasLostQuorum || silent.size
        ? { tone: "bad", label: "Unreachable", text: "No node that answers has a replica" }
        : { tone: "warn", label: "Starting", text: "Its replicas are being created" };
    }
    return hasLostQuorum
      ? { tone: "bad", label: "No quorum", text: `Only ${share}: ${cause}` }
      : { tone: "warn", label: "Electing", text: cause || "Its replicas are choosing an owner" };
  }
  if (!down.length) return null;
  const isStandIn = planned !== null && down.includes(planned.owner);
  return { tone: "warn", label: share, text: isStandIn ? `Failed over: ${cause}` : cause };
}

/**
 * Describes a shard's current step, or the fact that it still differs from the plan. The plan names a dead node until that is
 * replaced, but nothing moves there.
 * @param {Shard} shard
 * @param {Set<string>} silent
 * @param {Namer} name
 */
export function describeMove({ move, planned, owner, replicas }, silent, name) {
  if (move && (!silent.has(move.target) || /^(remove|finish)-/.test(move.step))) {
    const target = name(move.target);
    /** @type {Record<string, string>} */
    const steps = {
      "add-learner": `Adding a replica on ${target}`,
      "catch-up": `Copying to ${target}`,
      promote: `Giving ${target} a vote`,
      "hand-off": `Handing over to ${target}`,
      "remove-voter": `Removing the replica on ${target}`,
      "remove-learner": `Removing the copy on ${target}`,
      "finish-change": "Finishing a change of members",
    };
    return steps[move.step] ?? `${move.step}: ${target}`;
  }
  if (!planned || !owner) return null;
  const missing = planned.replicas.filter((node) => !replicas.includes(node) && !silent.has(node));
  if (missing.length) return `Waiting to move to ${some(missing.map(name))}`;
  return planned.owner === owner || silent.has(planned.owner) ? null : `Waiting to hand over to ${name(planned.owner)}`;
}

/** @param {Cluster} cluster */
export function isRestoring({ findings }) {
  return findings.some(({ code }) => code === "restoring");
}

/**
 * Says what is done, and how long the rest will take or how long nothing has happened.
 * @param {Progress} progress
 */
export function describeProgress({ unit, done, total, secondsLeft, stalledSeconds }) {
  if (unit === "seconds") return `${done} s so far${secondsLeft ? `, at most ${duration(secondsLeft)} left` : ""}`;
  const [amount, suffix] = unit === "bytes" ? [bytes, ""] : [count, ` ${unit}`];
  const share = total === null ? `${amount(done)}${suffix} so far` : `${amount(done)} of ${amount(total)}${suffix}`;
  if (stalledSeconds !== null) return `${share}, no progress for ${duration(stalledSeconds)}`;
  return secondsLeft === null ? share : `${share}, about ${duration(secondsLeft)} left`;
}

/**
 * Says why a shard is not where counting alone would place it.
 * @param {Shift} shift
 * @param {Namer} name
 */
export function describeShift({ from, to, copied, percentOfMean }, name) {
  const result = copied ? `its replica moved to ${name(to)}` : `${name(to)} became the owner`;
  return `${name(from)} had ${timesMean(percentOfMean)} load, so ${result}`;
}

/** @param {number} percent */
export function timesMean(percent) {
  return `${(percent / 100).toFixed(2)} times the mean`;
}

/**
 * Lists the changes between two overviews. Shards with the same change share an entry.
 * @param {Overview} before
 * @param {Overview} after
 */
export function changes(before, after) {
  const [nameBefore, name] = [namer(before.cluster.members), namer(after.cluster.members)];
  const members = new Map(before.cluster.members.map((member) => [keyOf(member), member]));
  /** @type {Change[]} */
  const found = [];
  for (const member of after.cluster.members) {
    const [was, node] = [members.get(keyOf(member)), name(keyOf(member))];
    members.delete(keyOf(member));
    if (!was) {
      if (member.answered) found.push({ tone: "good", text: `${node} joined` });
    } else if (was.answered !== member.answered) {
      found.push(
        member.answered
          ? { tone: "good", text: `${node} answers again` }
          : { tone: "bad", text: `${node} stopped answering` },
      );
    } else if (member.answered && was.state !== member.state) {
      found.push({ tone: "plain", text: `${node} is ${member.state}` });
    }
  }
  // Without an answer from any node, the gateway knows neither members nor shards.
  if (![before, after].every(({ cluster }) => cluster.members.some(({ answered }) => answered))) return found;
  for (const [key, { id }] of members) if (id) found.push({ tone: "plain", text: `${nameBefore(key)} left` });
  return [...found, ...shardChanges(before.shards, after.shards, name)];
}

/**
 * @param {Shard[]} before
 * @param {Shard[]} after
 * @param {Namer} name
 * @returns {Change[]}
 */
function shardChanges(before, after, name) {
  const LOST = "No owner for";
  const known = new Map(before.map((shard) => [shard.shard, shard]));
  /** @type {Map<string, number[]>} */
  const groups = new Map();
  for (const { shard, owner, replicas } of after) {
    const add = (/** @type {string} */ what) => groups.get(what)?.push(shard) ?? groups.set(what, [shard]);
    const was = known.get(shard);
    if (!was) {
      if (known.size) add("A split created");
      continue;
    }
    if (was.owner !== owner) add(owner ? `${name(owner)} took over` : LOST);
    for (const node of replicas)
      if (was.replicas.length && !was.replicas.includes(node)) add(`${name(node)} got a replica of`);
  }
  return [...groups].map(([what, shards]) => ({
    tone: what === LOST ? "bad" : "plain",
    text: `${what} ${shardList(shards)}`,
  }));
}

/** @param {number[]} shards */
function shardList(shards) {
  return shards.length > 6
    ? `${count(shards.length)} shards`
    : `${shards.length === 1 ? "shard" : "shards"} ${some(shards)}`;
}
