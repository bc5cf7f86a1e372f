// Measures the overlay over loopback and writes the report TARGET/bench-report/report.md.
//
//   node scripts/bench-report.mjs            measures everything (some 25 minutes), then writes
//   node scripts/bench-report.mjs RUN...     measures only these (names below), and writes with what others found before
//   node scripts/bench-report.mjs --write    only writes
//
// What each run printed stays in TARGET/bench-report/RUN.json, with the machine, the commit and the command. Each run has
// a network namespace of its own where that is allowed, so that its counters see no other traffic.
import { execFileSync, spawnSync } from "node:child_process";
import { existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import os from "node:os";
import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";

const root = dirname(dirname(fileURLToPath(import.meta.url)));
const target = process.env.CARGO_TARGET_DIR ?? join(root, "target");
const binary = join(target, "release", "grapevine");
const results = join(target, "bench-report");

const RUNS = {
  "flow-16": "bench gossip --nodes 16 --phases idle,alone,streams --rest 30 --json",
  "flow-64": "bench gossip --nodes 64 --phases idle,alone,streams --rest 30 --json",
  "flow-128": "bench gossip --nodes 128 --phases idle,alone,streams --rest 60 --json",
  stop: "bench gossip --nodes 16 --phases stop --stop 30 --stop-rate 1000 --json",
  kill: "bench gossip --nodes 64 --phases kill --kill 50 --runs 3 --json",
  split: "bench gossip --nodes 64 --phases split --json",
  newcomer: "bench gossip --nodes 16 --phases newcomer --files 100000 --json",
  difference: "bench gossip --nodes 2 --phases difference --files 1000000 --json",
  versions: "bench gossip --nodes 16 --phases versions --json",
  "content-64": "bench content --nodes 3 --size 64MiB --json",
  "content-512": "bench content --nodes 3 --size 512MiB --small-files 0 --json",
  "content-512-to-8": "bench content --nodes 8 --size 512MiB --small-files 0 --json",
  "simulated-one": "simulate --peers 1000 --scenario one-sender --runs 5 --json",
  "simulated-random": "simulate --peers 1000 --scenario random-senders --runs 5 --json",
  "simulated-kill": "simulate --peers 1000 --scenario kill-50 --runs 5 --json",
};

function measure(name) {
  const words = RUNS[name];
  console.log(`${name}: grapevine ${words}`);
  // Who isn't root becomes so in there; that isn't enough for a split, which needs a second group.
  const kind = process.getuid() === 0 ? "-n" : "-rn";
  const own = spawnSync("unshare", [kind, "true"]).status === 0;
  const [command, flags] = own
    ? ["unshare", [kind, "sh", "-c", 'ip link set lo up && exec "$0" "$@"', binary, ...words.split(" ")]]
    : [binary, words.split(" ")];
  const run = spawnSync(command, flags, { encoding: "utf8", stdio: ["ignore", "pipe", "inherit"], maxBuffer: 1 << 28 });
  if (run.status !== 0) {
    console.error(`${name} failed (${run.status ?? run.error ?? run.signal}); keeping its previous results`);
    process.exitCode = 1;
    return;
  }
  const git = (...args) => execFileSync("git", args, { cwd: root, encoding: "utf8" }).trim();
  const found = {
    command: `grapevine ${words}`,
    machine: `${os.cpus().length} cores (${os.cpus()[0].model.trim()}), Linux ${os.release()}`,
    commit: git("describe", "--always", "--dirty"),
    day: new Date().toISOString().slice(0, 10),
    load: os.loadavg()[0].toFixed(1),
    printed: run.stdout.trim().split("\n").map((line) => JSON.parse(line)),
  };
  writeFileSync(join(results, `${name}.json`), JSON.stringify(found, null, 1));
}

const read = (name) => {
  const file = join(results, `${name}.json`);
  return existsSync(file) ? JSON.parse(readFileSync(file, "utf8")) : undefined;
};
const number = (value, digits = 1) => (value == null ? "–" : value.toFixed(digits));
const whole = (value) => (value == null ? "–" : Math.round(value).toLocaleString("en-US"));
const ms = (value) => (value == null ? "–" : value < 10 ? `${value.toFixed(2)} ms` : `${whole(value)} ms`);
const table = (head, rows) =>
  [head, head.map(() => "---"), ...rows].map((cells) => `| ${cells.join(" | ")} |`).join("\n");

const cost = (flow) =>
  flow ? `${whole(flow.cost.wire_bytes)}, ${number(flow.cost.control)}, ${number(flow.cost.cpu_us)}` : "–";
const FLOWS = [
  ["last delivery, one sender, p50", (f) => ms(f.one_sender?.last_delivery_ms.p50)],
  ["last delivery, random senders, p50", (f) => ms(f.random_senders?.last_delivery_ms.p50)],
  ["cost per delivery, single updates, one sender: wire bytes, control messages, µs of CPU", (f) => cost(f.one_sender)],
  ["cost per delivery, single updates, random senders: wire bytes, control messages, µs of CPU", (f) => cost(f.random_senders)],
  ["last delivery at 1,000 updates/s: p50, p99", (f) => `${ms(f.paced?.last_delivery_ms.p50)}, ${ms(f.paced?.last_delivery_ms.p99)}`],
  ["updates/s delivered to all peers, 64 in flight", (f) => whole(f.window?.updates_per_second)],
  ["updates/s delivered to all peers, burst of 10,000", (f) => whole(f.burst?.updates_per_second)],
  ["cost per delivery in the burst: wire bytes, control messages, µs of CPU", (f) => cost(f.burst)],
  ["idle traffic per peer, bytes/s", (f) => whole(f.idle?.wire_bytes)],
  ["private memory per peer, before and after 25,000 updates", (f) => `${whole(f.private_kib)}, ${whole(f.private_kib_after)} KiB`],
  ["lost deliveries", (f) => whole(f.lost)],
];

function flows() {
  const found = [16, 64, 128].map((n) => [n, read(`flow-${n}`)?.printed[0]]).filter(([, run]) => run);
  const head = ["peers", ...found.flatMap(([n]) => [`${n}`, "baseline"])];
  const rows = FLOWS.map(([what, of]) => [what, ...found.flatMap(([, run]) => [of(run.grapevine), of(run.baseline)])]);
  return table(head, rows);
}

const FAULTS = {
  stop: (f) => [
    `one peer paused for ${f.stop.seconds} s at ${whole(f.stop.per_second)} updates/s`,
    `p99 latency of the other peers ${ms(f.stop.before_ms.p99)} before the pause, ${ms(f.stop.meanwhile_ms.p99)} during it; their memory grew by at most ${whole(f.stop.private_growth_kib)} KiB; the paused peer caught up in ${ms(f.stop.whole_after_ms)}`,
  ],
  kill: (f) => [
    `${f.kill.killed} peers killed at once, worst of ${f.kill.runs} runs`,
    `slowest update afterwards ${ms(f.kill.last_delivery_ms.max)}; latency back under 100 ms after ${ms(f.kill.slow_until_ms)}; restarted peers caught up in ${ms(f.kill.back_after_ms)}`,
  ],
  split: (f) => [
    `network partitioned into halves for ${f.split.seconds} s, both publishing`,
    `converged ${ms(f.split.merged_after_ms)} after healing; latency back under 100 ms after ${ms(f.split.slow_until_ms)}`,
  ],
  newcomer: (f) => [
    `a new peer fetches a catalogue of ${whole(f.newcomer.files)} files`,
    `${ms(f.newcomer.took_ms)}, traffic ${number(f.newcomer.wire_bytes / f.newcomer.lacked_bytes, 2)} times the size of the entries`,
  ],
  difference: (f) => [
    `two peers reconcile ${whole(f.difference.files)} files with one difference`,
    `${ms(f.difference.took_ms)}, ${whole(f.difference.wire_bytes)} bytes including the join`,
  ],
  versions: (f) => [
    `${whole(f.versions.updates)} versions of ${whole(f.versions.files)} files, ${f.versions.window} in flight`,
    `${whole(f.versions.updates_per_second)} updates/s; resident memory per peer ${whole(f.versions.before.resident_kib)} KiB before, ${whole(f.versions.after.resident_kib)} KiB after`,
  ],
};

function faults() {
  const found = Object.keys(FAULTS).map((name) => [name, read(name)]).filter(([, run]) => run);
  const rows = found.map(([name, run]) => {
    const figures = run.printed[0].grapevine;
    const [what, came] = FAULTS[name](figures);
    return [what, `\`${run.command.replace(" --json", "")}\``, `${whole(figures.lost)} lost; ${came}`];
  });
  return table(["scenario", "command", "result"], rows);
}

const CONTENTS = [
  ["time until every peer has a verified copy", (f) => `${number(f.grapevine.wall, 2)} s, CPU ${number(f.grapevine.cpu, 2)} s`],
  ["ideal: sendfile to receivers that only hash and write", (f) => `${number(f.ideal.wall, 2)} s, CPU ${number(f.ideal.cpu, 2)} s`],
  ["floor: one local file copy per peer", (f) => `${number(f.floor.wall, 2)} s, CPU ${number(f.floor.cpu, 2)} s`],
  ["ratio to ideal: time, CPU", (f) => `${number(f.ratio_ideal.wall, 2)}, ${number(f.ratio_ideal.cpu, 2)}`],
  ["share of the file transferred after an edit: 1 % contiguous, 1 % scattered, 4 KiB inserted", (f) =>
    Object.values(f.update).map((share) => `${number(share * 100, 2)} %`).join(", ")],
  ["1 MiB file, from the upload response to the last replica: p50, p99", (f) => `${ms(f.one_mib?.p50)}, ${ms(f.one_mib?.p99)}`],
  ["2,000 files of 4 KiB through the API", (f) => (f.small_files ? `${number(f.small_files.seconds)} s` : "–")],
  ["private memory of the largest process", (f) => `${whole(f.private_kib)} KiB`],
];

function contents() {
  const found = Object.keys(RUNS).filter((name) => name.startsWith("content-")).map(read).filter(Boolean);
  const runs = found.map(({ printed }) => printed[0]);
  const head = ["", ...runs.map((f) => `${f.size_bytes / 2 ** 20} MiB to ${f.nodes} peers`)];
  return table(head, CONTENTS.map(([what, of]) => [what, ...runs.map(of)]));
}

const span = (values, digits) => {
  const [low, high] = [Math.min(...values).toFixed(digits), Math.max(...values).toFixed(digits)];
  return low === high ? low : `${low} to ${high}`;
};

function simulated() {
  const found = Object.keys(RUNS).filter((name) => name.startsWith("simulated-")).map(read).filter(Boolean);
  const rows = found.map(({ printed }) => [
    printed[0].scenario,
    span(printed.map((run) => run.rmr), 3),
    span(printed.map((run) => run.ldh), 1),
    `${span(printed.map((run) => run.last_delivery_ms.mean), 0)} ms`,
    span(printed.map((run) => run.lost), 0),
  ]);
  return table(["scenario", "redundancy (RMR)", "last hop (LDH)", "last delivery, mean", "lost"], rows);
}

function origin() {
  const found = Object.keys(RUNS).map((name) => [name, read(name)]).filter(([, run]) => run);
  const kinds = new Map();
  for (const [name, run] of found) {
    const where = `${run.machine}; commit ${run.commit}, ${run.day}`;
    kinds.set(where, [...(kinds.get(where) ?? []), name]);
  }
  return [...kinds].map(([where, names]) => `- ${where}: ${names.join(", ")}`).join("\n");
}

function write() {
  const page = join(results, "report.md");
  const text = `# Loopback benchmarks

Unless noted, each figure comes from one run over loopback, with one process per peer and 100-byte updates. The runs used this
hardware and these commits:

${origin()}

## Update propagation

\`grapevine bench gossip --nodes N --phases idle,alone,streams --rest 30\` (\`--rest 60\` for 128 peers)

The *baseline* is a plain TCP tree with fan-out 4 that does no parsing or repair, measured in the same run. Compare against
it, because absolute times depend mostly on the machine. *Last delivery* is the time until the last peer has an update.
*Cost per delivery* is the cost of bringing one update to one peer. Wire bytes include TCP and IP headers.

${flows()}

## Faults and recovery

${faults()}

The \`split\` phase needs root, \`nft\` and its own network namespace:
\`unshare -n sh -c "ip link set lo up; grapevine bench gossip …"\`.

## Content transfer

\`grapevine bench content --nodes N --size SIZE\`

Transfer times are medians of three runs, without fsync. Receivers verify each chunk on arrival. They hash the whole
file again only if it has at most 16 MiB.

${contents()}

## Simulation

\`grapevine simulate --peers 1000 --scenario S --runs 5\`

The simulator runs 1,000 peers with link latencies of 10 to 50 ms. Ranges cover five seeds. Relative message redundancy (RMR)
is the number of extra copies per delivery. Last delivery hop (LDH) is the hop count of an update's last delivery. Both are
means over all updates. The overlay tests of the \`shared\` crate set the bounds for these scenarios.

${simulated()}
`;
  writeFileSync(page, text);
  console.log(`${page}: written`);
}

const asked = process.argv.slice(2);
const names = asked.length === 0 ? Object.keys(RUNS) : asked.filter((word) => word !== "--write");
const unknown = names.find((name) => !(name in RUNS));
if (unknown) {
  console.error(`unknown run ${unknown}; available runs: ${Object.keys(RUNS).join(", ")}`);
  process.exit(2);
}
mkdirSync(results, { recursive: true });
names.forEach(measure);
write();
