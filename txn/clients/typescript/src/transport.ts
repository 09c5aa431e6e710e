// gRPC calls to one of the configured brokers, which routes them to the others.

import { randomUUID } from "node:crypto";
import { hostname } from "node:os";
import { connect } from "node:tls";
import { Client, credentials, Metadata, type ServiceError, status } from "@grpc/grpc-js";
import protobuf from "protobufjs";
import type { Broker } from "./broker.js";
import { protoFiles, version } from "./generated/files.js";

export const REQUEST_TIMEOUT_MS = 3000;
/** It lets the largest response arrive on a slow link. Pings detect a dead one. */
const DOWNLOAD_TIMEOUT_MS = 5 * 60 * 1000;
const PACKAGE = "apache.rocketmq.v2";
const Code = { OK: 20000, MESSAGE_NOT_FOUND: 40401, TOO_MANY_REQUESTS: 42900, INTERNAL_ERROR: 50000 };

const CHANNEL_OPTIONS = {
  // The default is 4 MiB, which a body alone may take.
  "grpc.max_receive_message_length": 16 << 20,
  // By default, the pause between two connection attempts grows to two minutes.
  "grpc.initial_reconnect_backoff_ms": 100,
  "grpc.max_reconnect_backoff_ms": 1000,
  // Without pings, the connection to a host that has vanished would stay in use for minutes.
  "grpc.keepalive_time_ms": 10_000,
  "grpc.keepalive_timeout_ms": 5000,
  // The broker limits wrong secrets for each connection, so consumers must not share one.
  "grpc.use_local_subchannel_pool": 1,
  "grpc.enable_http_proxy": 0,
  "grpc.enable_channelz": 0,
  "grpc.service_config_disable_resolution": 1,
};

export type Headers = Record<string, string | Buffer | undefined>;

interface CallOptions {
  timeoutMs?: number;
  /** It cancels the call. */
  signal?: AbortSignal;
  /** The call does not wait for a broker that restarts. */
  failsFast?: boolean;
}

interface Response {
  status?: { code: number; message: string } | null;
}

let root: protobuf.Root | undefined;

/** Parses the .proto files at the first call, so a service that only publishes does not pay for it. */
function protocol(): protobuf.Root {
  if (!root) {
    root = new protobuf.Root();
    for (const name of ["duration", "timestamp"])
      root.addJSON(protobuf.common.get(`google/protobuf/${name}.proto`)?.nested ?? {});
    for (const file of protoFiles) protobuf.parse(file, root);
    root.resolveAll();
  }
  return root;
}

function codecOf<T>(method: string) {
  const requestType = protocol().lookupType(`${PACKAGE}.${method}Request`);
  const responseType = protocol().lookupType(`${PACKAGE}.${method}Response`);
  return {
    path: `/${PACKAGE}.MessagingService/${method}`,
    encode: (request: object) => requestType.encode(request).finish() as Buffer,
    decode: (bytes: Buffer) => responseType.decode(bytes) as T,
  };
}

/** The broker has responded with another code than OK. */
class StatusError extends Error {
  readonly code: number;

  constructor({ code, message }: NonNullable<Response["status"]> = { code: 0, message: "" }) {
    super(`the broker responded with ${protocol().lookupEnum(`${PACKAGE}.Code`).valuesById[code] ?? code}: ${message}`);
    this.code = code;
  }
}

/** A call has failed without a response of the broker. */
class CallError extends Error {
  readonly code: status;

  constructor(address: string, { code, details }: Pick<ServiceError, "code" | "details">) {
    const advice =
      code === status.UNAVAILABLE ? "; start one with `mq up`, or check broker.address, CHECKBACK_BROKER and TLS" : "";
    super(`no broker at ${address} has responded (${status[code]}: ${details})${advice}`);
    this.code = code;
  }
}

/** Returns true for a transient failure, and false for a rejection. */
export function isOutage(error: unknown): boolean {
  if (error instanceof StatusError) return error.code >= Code.INTERNAL_ERROR;
  return error instanceof CallError && (error.code === status.UNAVAILABLE || error.code === status.DEADLINE_EXCEEDED);
}

/** Returns true if the broker will reject the same call again, until somebody changes a user, a topic or a group. */
export function isRejection(error: unknown): boolean {
  return error instanceof StatusError && !isOutage(error) && error.code !== Code.TOO_MANY_REQUESTS;
}

export class Transport {
  readonly #broker: Broker;
  /** The first one is in use. Each connects at its first call. */
  readonly #servers: { address: string; client: Client }[];
  // The host's name only helps an operator to recognise the client.
  readonly #clientId = `${encodeURIComponent(hostname())}@${randomUUID()}`;
  #hasConnected = false;

  constructor(broker: Broker) {
    const security = broker.tls ? credentials.createFromSecureContext(broker.tls) : credentials.createInsecure();
    this.#broker = broker;
    this.#servers = broker.addresses.map((address) => ({
      address,
      client: new Client(`dns:${address}`, security, CHANNEL_OPTIONS),
    }));
  }

  /** Makes a unary call. It fails unless Checkback's broker responds with OK. */
  call<T extends object>(
    method: string,
    request: object,
    headers: Headers = {},
    { timeoutMs = REQUEST_TIMEOUT_MS, signal, failsFast }: CallOptions = {},
  ): Promise<T> {
    const { path, encode, decode } = codecOf<T & Response>(method);
    return this.#onAnyServer<T>(headers, (client, address, metadata, resolve, reject) => {
      signal?.throwIfAborted();
      if (failsFast) metadata.setOptions({ waitForReady: false });
      const cancel = () => call.cancel();
      let isCheckback = false;
      const call = client.makeUnaryRequest(
        path,
        encode,
        decode,
        request,
        metadata,
        { deadline: Date.now() + timeoutMs },
        (error, response) => {
          signal?.removeEventListener("abort", cancel);
          if (error) reject(new CallError(address, error));
          else if (response?.status?.code !== Code.OK) reject(new StatusError(response?.status ?? undefined));
          else if (isCheckback) resolve(response);
          else
            reject(
              new Error(
                `${address} is not Checkback's broker, or a proxy removes the response header x-checkback-broker`,
              ),
            );
        },
      );
      signal?.addEventListener("abort", cancel);
      call.on("metadata", (received) => {
        isCheckback = received.get("x-checkback-broker").length > 0;
      });
    });
  }

  /** Returns no message if the poll ends empty. The broker takes the messages of a broken stream back. */
  receive<T>(request: object, headers: Headers, pollMs: number): Promise<T[]> {
    const { path, encode, decode } = codecOf<Response & { message?: T | null }>("ReceiveMessage");
    return this.#onAnyServer<T[]>(headers, (client, address, metadata, resolve, reject) => {
      const stream = client.makeServerStreamRequest(path, encode, decode, request, metadata, {
        deadline: Date.now() + DOWNLOAD_TIMEOUT_MS,
      });
      const silence = setTimeout(() => {
        reject(new CallError(address, { code: status.DEADLINE_EXCEEDED, details: "the receive is silent" }));
        stream.cancel();
      }, pollMs + REQUEST_TIMEOUT_MS);
      const messages: T[] = [];
      let result: Response["status"];
      stream.on("data", (response: ReturnType<typeof decode>) => {
        if (response.message) messages.push(response.message);
        if (!response.status) return;
        // The status precedes the messages.
        result = response.status;
        clearTimeout(silence);
      });
      stream.on("status", () => clearTimeout(silence));
      stream.on("error", (error: ServiceError) => reject(new CallError(address, error)));
      stream.on("end", () => {
        if (messages.length > 0 || result?.code === Code.OK || result?.code === Code.MESSAGE_NOT_FOUND)
          resolve(messages);
        else reject(new StatusError(result ?? undefined));
      });
    });
  }

  /** Fails if a server is reachable, but cannot be verified. gRPC reports that like an outage. */
  async verifyCertificates(): Promise<void> {
    const secureContext = this.#broker.tls;
    for (const address of secureContext ? this.#broker.addresses : []) {
      const [, host, port] = /^\[?(.*?)\]?:(\d+)$/.exec(address) ?? [];
      const servername = /[a-z]/i.test(host ?? "") && !host?.includes(":") ? host : undefined;
      const socket = connect({
        host,
        port: Number(port),
        servername,
        secureContext,
        ALPNProtocols: ["h2"],
        timeout: REQUEST_TIMEOUT_MS,
      });
      const error = await new Promise<NodeJS.ErrnoException | undefined>((resolve) => {
        socket.on("secureConnect", resolve).on("timeout", resolve).on("error", resolve);
      });
      socket.destroy();
      const isUnreachable = error?.syscall || error?.code === "ECONNRESET" || error instanceof AggregateError;
      if (error && !isUnreachable)
        throw new Error(`the certificate of ${address} cannot be verified: ${error.message}`);
    }
  }

  close(): void {
    for (const { client } of this.#servers) client.close();
  }

  /** Tries each server that is unreachable once. After any outage, later calls go to the next server. */
  async #onAnyServer<T>(
    headers: Headers,
    call: (
      client: Client,
      address: string,
      metadata: Metadata,
      resolve: (result: T) => void,
      reject: (error: Error) => void,
    ) => void,
  ): Promise<T> {
    for (let others = this.#servers.length - 1; ; others--) {
      const [server] = this.#servers;
      if (!server) throw new Error("no broker is configured");
      // A broker that restarts is waited for, but one that has never responded must not delay the start.
      const metadata = this.#metadata(headers, others === 0 && this.#hasConnected);
      try {
        const result = await new Promise<T>((resolve, reject) =>
          call(server.client, server.address, metadata, resolve, reject),
        );
        this.#hasConnected = true;
        return result;
      } catch (error) {
        // A broker that is cut off from its master still responds, so an internal error counts, too.
        if (isOutage(error) && this.#servers[0] === server) this.#servers.push(...this.#servers.splice(0, 1));
        if (others === 0 || !(error instanceof CallError) || error.code !== status.UNAVAILABLE) throw error;
      }
    }
  }

  #metadata(headers: Headers, waitForReady: boolean): Metadata {
    const dateTime = new Date().toISOString().replace(/[-:]|\.\d+/g, "");
    const all: Headers = {
      ...headers,
      "x-mq-client-id": this.#clientId,
      "x-mq-language": "NODE_JS",
      "x-mq-client-version": version,
      "x-mq-date-time": dateTime,
      authorization: this.#broker.sign?.(dateTime),
    };
    const metadata = new Metadata({ waitForReady });
    for (const [name, value] of Object.entries(all)) if (value !== undefined) metadata.set(name, value);
    return metadata;
  }
}
