// The settings of a connection to the broker, and their defaults.

import { createHmac } from "node:crypto";
import { readFileSync } from "node:fs";
import { createSecureContext, type SecureContext, type SecureContextOptions } from "node:tls";

const ADDRESS = /^(\[[0-9a-fA-F:.]+\]|[\w.-]+):\d{1,5}$/;
const LOOPBACK_ADDRESS = /^(localhost|127(\.\d+){3}|\[::1\]):/;

export interface BrokerOptions {
  /** The `host:port` at which a broker serves gRPC, or several, separated by `;`. The default is `CHECKBACK_BROKER`, or `127.0.0.1:8081`. */
  address?: string | undefined;
  /** The user's name. The default is `MQ_ACCESS_KEY`. Credentials need TLS, or a broker on this machine. */
  accessKey?: string | undefined;
  /** The default is `MQ_SECRET_KEY`. */
  secretKey?: string | undefined;
  /** Turns TLS on, as in `{ ca }`. The default trusts the certificates in `MQ_CA_FILE`, or the public CAs if `MQ_TLS` is `true`. */
  tls?: SecureContextOptions | undefined;
}

export interface Broker {
  readonly addresses: readonly string[];
  readonly tls: SecureContext | undefined;
  /** Returns the header `authorization`. Only this closure has the secret, so nothing can print it. */
  readonly sign: ((dateTime: string) => string) | undefined;
}

/** Fills in the defaults, and rejects incomplete or insecure settings. */
export function resolveBroker(options: BrokerOptions, environment: NodeJS.ProcessEnv = process.env): Broker {
  // A variable that holds a whole file has its byte order mark and its line break.
  const credential = (name: string) => environment[name]?.replace(/^[\ufeff\r\n]+|[\r\n]+$/g, "");
  const accessKey = options.accessKey || credential("MQ_ACCESS_KEY");
  const secretKey = options.secretKey || credential("MQ_SECRET_KEY");
  if (!accessKey !== !secretKey)
    throw new Error("credentials need both accessKey and secretKey, or MQ_ACCESS_KEY and MQ_SECRET_KEY");
  const tls = options.tls ?? tlsOf(environment);
  const addresses = (options.address || environment.CHECKBACK_BROKER || "127.0.0.1:8081")
    .split(";")
    .map((address) => address.trim());
  for (const address of addresses) {
    // The error leaves the address out, because a URL may have a password.
    if (!ADDRESS.test(address)) throw new Error("each address of a broker must be host:port");
    // A host that intercepts the connection could reuse the signatures.
    if (secretKey && !tls && !LOOPBACK_ADDRESS.test(address)) {
      throw new Error(
        `credentials need a verified connection to ${address}: set broker.tls, MQ_CA_FILE or MQ_TLS=true`,
      );
    }
  }
  const sign = (dateTime: string) => {
    const signature = createHmac("sha1", secretKey ?? "")
      .update(dateTime)
      .digest("hex")
      .toUpperCase();
    return `MQv2-HMAC-SHA1 Credential=${accessKey}, SignedHeaders=x-mq-date-time, Signature=${signature}`;
  };
  return { addresses, tls: tls && createSecureContext(tls), sign: secretKey ? sign : undefined };
}

function tlsOf({ MQ_CA_FILE, MQ_TLS, SSL_CERT_FILE }: NodeJS.ProcessEnv): SecureContextOptions | undefined {
  if (MQ_TLS && MQ_TLS !== "true" && MQ_TLS !== "false")
    throw new Error(`MQ_TLS must be true or false, not "${MQ_TLS}"`);
  if (!MQ_CA_FILE && MQ_TLS !== "true") return undefined;
  const file = MQ_CA_FILE || SSL_CERT_FILE;
  if (!file) return {};
  const ca = readFileSync(file, "utf8");
  if (!ca.includes("-----BEGIN CERTIFICATE-----")) throw new Error(`the CA file ${file} has no PEM certificate`);
  return { ca };
}
