// Encrypts a request with the key that unibusctl has sent with the session. See encrypted_requests.go.

const blockSize = 16;
const nonceSize = 11; // the rest of the first block counts the blocks
const chunkSize = 4 << 20; // so that a large file need not fit into one buffer

function newCounter() {
  const counter = new Uint8Array(blockSize);
  crypto.getRandomValues(counter.subarray(0, nonceSize));
  return counter;
}

/** @param {CryptoKey} key @param {BufferSource} counter @param {BufferSource} bytes */
const encrypt = (key, counter, bytes) => crypto.subtle.encrypt({ name: "AES-CTR", counter, length: 64 }, key, bytes);

/**
 * Returns a random first counter block, followed by the encrypted text.
 * @param {CryptoKey} key
 * @param {string} text
 */
async function encryptText(key, text) {
  const counter = newCounter();
  const encrypted = new Uint8Array(await encrypt(key, counter, new TextEncoder().encode(text)));
  const whole = new Uint8Array(blockSize + encrypted.length);
  whole.set(counter);
  whole.set(encrypted, blockSize);
  return whole;
}

/**
 * Is like encryptText, for a file.
 * @param {CryptoKey} key
 * @param {Blob} file
 */
async function encryptFile(key, file) {
  const counter = newCounter();
  const position = new DataView(counter.buffer, blockSize / 2);
  const parts = [new Blob([counter])];
  for (let at = 0; at < file.size; at += chunkSize) {
    const chunk = await file.slice(at, at + chunkSize).arrayBuffer();
    parts.push(new Blob([await encrypt(key, counter, chunk)]));
    position.setBigUint64(0, position.getBigUint64(0) + BigInt(chunkSize / blockSize));
  }
  return new Blob(parts);
}

/**
 * Returns the arguments for fetch. Their address shows only the kind of the request, because the rest can be a
 * search or the name of a file.
 * @param {string} path
 * @param {{method?: string, body?: string | Blob, signal?: AbortSignal}} options
 * @returns {Promise<[string, RequestInit]>}
 */
export async function encryptRequest(path, options) {
  const secret = Uint8Array.from(atob(sessionStorage.requestKey), c => c.charCodeAt(0));
  const key = await crypto.subtle.importKey("raw", secret, "AES-CTR", false, ["encrypt"]);
  const target = await encryptText(key, path);
  const headers = {
    "Authorization": "Bearer " + sessionStorage.session,
    "Encrypted-Target": btoa(String.fromCharCode(...target)),
  };
  let body;
  if (typeof options.body === "string") body = await encryptText(key, options.body);
  else if (options.body) body = await encryptFile(key, options.body);
  const kind = path.match(/^\/(do\/[\w-]+|\w+\/?)/)?.[0] ?? "/";
  return [kind, { ...options, headers, body, cache: "no-store" }]; // the cache would make requests for one address wait for each other
}
