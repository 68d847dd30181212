// A PLC on node-opcua: node plc.cjs DIRECTORY PORT CONTROL_PORT NOISY_PORT. It listens on loopback and announces nothing.
//
// A POST to the control port runs the commands in its JSON object, and returns statistics. The noisy port forwards to the
// server, and changes bytes of its responses on demand.

// The library looks up the host's name when it is loaded.
require("node:os").hostname = () => "localhost";

const fs = require("node:fs");
const http = require("node:http");
const net = require("node:net");
const { json } = require("node:stream/consumers");
const ua = require("node-opcua");

const HOST = "127.0.0.1";
const directory = process.argv[2];
const [port, controlPort, noisyPort] = process.argv.slice(3).map(Number);
const statistics = { counter: 0, sentValues: 0, mutations: 0, largestRequest: 0, requests: {} };
const certificates = new ua.OPCUACertificateManager({
  rootFolder: `${directory}/pki`,
  automaticallyAcceptUnknownCertificate: true,
});
// An unknown client is refused without being recorded: a rejection that is still in flight would undo a later `trust`.
certificates.rejectCertificate = async () => {};

const server = new ua.OPCUAServer({
  host: HOST,
  port,
  hostname: "localhost",
  registerServerMethod: ua.RegisterServerMethod.HIDDEN,
  serverCertificateManager: certificates,
  userCertificateManager: certificates,
  userManager: { isValidUser: (user, password) => user === "reader" && password === "s3cret" },
  defaultSecureTokenLifetime: 12000,
  maxConnectionsPerEndpoint: 100,
  serverCapabilities: { minSupportedSampleRate: 0, maxSessions: 100, maxBrowseContinuationPoints: 1 },
});

let namespace;
let counterTimer;
let mutationPeriod = 0;

// Finds or creates the node with this path, which is also its id.
function provideNode(path, dataType) {
  const known = path ? namespace.findNode(`s=${path}`) : namespace.addressSpace.rootFolder.objects;
  if (known) return known;

  const names = path.split("/");
  const browseName = names.pop();
  const options = { nodeId: `s=${path}`, browseName, organizedBy: provideNode(names.join("/")) };
  if (!dataType) return namespace.addObject({ ...options, typeDefinition: "FolderType" });
  return namespace.addVariable({ ...options, dataType, valueRank: -2, minimumSamplingInterval: 0 });
}

function writeValues({ path, values, type = "Double", declared = type, status = "Good" }) {
  const node = provideNode(path, declared);
  for (const value of values) {
    const arrayType = Array.isArray(value) ? ua.VariantArrayType.Array : ua.VariantArrayType.Scalar;
    node.setValueFromSource({ dataType: type, arrayType, value }, ua.StatusCodes[status]);
  }
}

// Sets the nodes Counters/N0, Counters/N1… to one counter, which grows at the interval. Without one, it stops.
function runCounter({ nodes = 1, intervalMs }) {
  const counters = Array.from({ length: nodes }, (_, number) => provideNode(`Counters/N${number}`, "Double"));
  const writeCounter = () => {
    for (const node of counters) node.setValueFromSource({ dataType: ua.DataType.Double, value: statistics.counter });
  };

  clearInterval(counterTimer);
  writeCounter();
  if (!intervalMs) return;
  counterTimer = setInterval(() => {
    statistics.counter += 1;
    writeCounter();
  }, intervalMs);
}

const commands = {
  write: (writes) => writes.forEach(writeValues),
  count: runCounter,
  link: ([parent, child]) => provideNode(parent).addReference({ referenceType: "Organizes", nodeId: provideNode(child) }),
  mutateEvery: (period) => (mutationPeriod = period),
  acceptClients: (accepts) => (certificates.automaticallyAcceptUnknownCertificate = accepts),
  trust: (pem) => certificates.trustCertificate(Buffer.from(pem.split("-----")[2], "base64")),
};

async function serveControl(request, response) {
  for (const [name, argument] of Object.entries(await json(request))) await commands[name](argument);

  const published = server.engine.getSessions().flatMap((session) => session.publishEngine.subscriptions);
  const items = published.filter((it) => it.futureSequenceNumber > 1).flatMap((it) => [...it.monitoredItems.values()]);
  const monitored = items.map((item) => item.itemToMonitor.nodeId.value);
  const sessions = server.currentSessionCount;
  response.end(JSON.stringify({ ...statistics, monitored, sessions, subscriptions: server.currentSubscriptionCount }));
}

function forwardWithNoise(client) {
  const upstream = net.connect(port, HOST);
  let pieces = 0;
  client.pipe(upstream);
  upstream.on("data", (piece) => {
    // The period varies, so that each step of the handshake is hit. A changed size would only cause a long wait.
    if (mutationPeriod && ++pieces % (1 + (statistics.mutations % mutationPeriod)) === 0) {
      statistics.mutations += 1;
      piece[8 + ((statistics.mutations * 7919) % (piece.length - 8))] ^= 1 << statistics.mutations % 8;
    }
    client.write(piece);
  });
  client.on("error", () => {}).on("close", () => upstream.destroy());
  upstream.on("error", () => {}).on("close", () => client.end());
}

function countRequest(request) {
  const name = request.schema.name.replace(/Request$/, "");
  statistics.requests[name] = (statistics.requests[name] ?? 0) + 1;
  statistics.largestRequest = Math.max(statistics.largestRequest, request.itemsToCreate?.length ?? 0);
}

function countValues(response) {
  for (const data of response.notificationMessage?.notificationData ?? []) {
    statistics.sentValues += data.monitoredItems?.length ?? 0;
  }
}

async function main() {
  const pinned = `${directory}/server.pem`;
  await server.initialize();
  // The index of the namespace changes at a restart.
  if (fs.existsSync(pinned)) server.engine.addressSpace.registerNamespace("urn:other");
  namespace = server.engine.addressSpace.registerNamespace("urn:plant");
  runCounter({});

  server.on("request", countRequest).on("response", countValues);
  await server.start();
  fs.copyFileSync(server.certificateFile, pinned);
  net.createServer(forwardWithNoise).listen(noisyPort, HOST);
  http.createServer(serveControl).listen(controlPort, HOST, () => console.log("ready"));
}

main();
