// Reads a contract with AsyncAPI's own parser, and prints what it has found. `.ci/release` runs this.
import { readFileSync } from "node:fs";
import { Parser } from "@asyncapi/parser";

const { document, diagnostics } = await new Parser().parse(readFileSync(process.argv[2], "utf8"));
const errors = diagnostics.filter(({ severity }) => severity === 0);
for (const { message, path } of errors) console.error(`${path.join(".")}: ${message}`);
if (!document || errors.length > 0) process.exit(1);
for (const operation of document.operations().all()) {
  const [channel] = operation.channels().all();
  const fields = operation.messages().all().flatMap((message) => Object.keys(message.payload().properties()));
  console.log(operation.action(), channel.address(), fields.join(" "));
}
