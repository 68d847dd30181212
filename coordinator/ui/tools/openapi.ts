// Generates the OpenAPI file, and the UI's TypeScript types for the same messages.

import { interfaceOf, messages, reference, type Schema, schemaOf } from "./messages";
import { ROUTES, type Route } from "./routes";

const STREAM = `Server-sent events, one a second: \`{"now_ms": …, "topics": {"overview": {"value": …}}}\`. A topic is the path of a GET \
route under /api/v1. It is sent first as \`value\`, then as \`patch\` when it changes, or as \`error\`. In a patch, \`[x]\` replaces a \
value with x, \`[]\` removes it, and an object holds the patches of the changed fields or array elements. The stream may end at \
any time; the next one starts with full values. At most three streams with the same \`browser\` stay open; any further one ends after \
its first event.`;

const text = { type: "string" };
const integer = { type: "integer" };

const ERROR: Schema = {
  type: "object",
  properties: {
    code: { enum: ["invalid", "not-found", "conflict", "not-leader", "denied", "unavailable", "corrupt", "internal"] },
    message: text,
    place: {
      type: "object",
      description: "Only for SQL errors: the 1-based position, and the length in characters.",
      properties: { line: integer, column: integer, width: integer },
    },
  },
};

function json(schema: Schema): Schema {
  return { "application/json": { schema } };
}

function operation({ method, path, role, summary, answer, body }: Route): Schema {
  const parameters: Schema[] = [...path.matchAll(/{(\w+)}/g)].map(([, name]) => ({
    name,
    in: "path",
    required: true,
    schema: text,
  }));
  if (method === "post") parameters.push({ name: "X-EdgeFlow", in: "header", required: true, schema: { const: "1" } });
  if (path === "/savepoints") parameters.push({ name: "job", in: "query", schema: text });
  const isStream = path === "/stream";
  if (isStream) {
    parameters.push({
      name: "topic",
      in: "query",
      required: true,
      schema: { type: "array", items: text, maxItems: 16 },
    });
    parameters.push({ name: "browser", in: "query", schema: text });
  }
  const content = isStream ? { "text/event-stream": { schema: text } } : json(answer ? reference(answer) : {});
  return {
    operationId: method + path.replace(/\W+/g, "_").replace(/_$/, ""),
    summary,
    description: isStream ? STREAM : undefined,
    "x-role": role,
    security: role === "none" ? [] : undefined,
    parameters,
    requestBody: body && { required: true, content: json(reference(body)) },
    responses: {
      200: { description: "Success", content },
      default: { description: "Error", content: json(reference("Error")) },
    },
  };
}

export function describeApi(version: string): { openapi: string; types: string } {
  const used = messages(ROUTES.flatMap(({ answer, body }) => [answer ?? [], body ?? []].flat()));
  const paths: Record<string, Schema> = {};
  for (const route of ROUTES) paths[route.path] = { ...paths[route.path], [route.method]: operation(route) };
  const description =
    "All request fields are optional; the field `job` is ignored if the path names a job. A response contains all fields. " +
    "Its X-Request-Id header also appears in the log and the audit log.";
  const file = {
    openapi: "3.1.0",
    info: { title: "EdgeFlow", version, description },
    servers: [{ url: "/api/v1" }],
    security: [{ token: [] }],
    paths,
    components: {
      securitySchemes: { token: { type: "http", scheme: "bearer" } },
      schemas: { Error: ERROR, ...Object.fromEntries(used.map((message) => [message.name, schemaOf(message)])) },
    },
  };
  const head = "// Made from proto/proto by `npm run build`.\n";
  return { openapi: `${JSON.stringify(file, null, 1)}\n`, types: [head, ...used.map(interfaceOf)].join("\n") };
}
