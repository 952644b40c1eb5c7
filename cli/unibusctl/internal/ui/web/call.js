// Requests from the page to its unibusctl.
import { encryptRequest } from "./encrypt.js";

// When our unibusctl has ended, another process may listen at its port, and get a request
// before the page has noticed. So each request is encrypted, and a response counts only
// with the proof that our unibusctl sent with the session.
export const isProven = r => r.headers.get("Proof") === sessionStorage.proof;
export function forget() { sessionStorage.clear(); }

// prepare encrypts a request for submit, which also reports if that has failed.
export const prepare = (path, options = {}) => encryptRequest(path, options).catch(() => null);

// submit sends a prepared request. If it fails, it throws a fault: {code, say, next}.
export async function submit(prepared, how) {
  const lost = { code: "unavailable", say: "unibusctl does not answer", next: "unibusctl ui" };
  const request = await prepared;
  if (!sessionStorage.session) throw lost;
  if (!request) throw { code: "internal", say: "the browser cannot read or encrypt this" };
  const [address, options] = request;
  const r = await fetch(address, { ...options, ...how }).catch(() => { throw lost; });
  if (!isProven(r)) throw lost;
  if (!r.ok) throw await r.json().catch(() => lost);
  return r;
}

export const call = (path, options) => submit(prepare(path, options));

export const act = async (what, about = {}) => (await call("/do/" + what, { method: "POST", body: JSON.stringify(about) })).json();
