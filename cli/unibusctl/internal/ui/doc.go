// Package ui serves the web UI of unibusctl ui, which acts with the identity of the user who runs the command.
//
// The identity and the keys of encrypted rooms stay in this process. The page itself
// is a few static files. It receives one stream of events from this process, and sends
// it requests.
//
// The server listens on a loopback address, which every user of the machine and every
// page in the browser can reach. Unauthenticated clients get only the static files. Each
// request is checked twice:
//
//   - Its Host header must be exactly the address of the server, and so must its Origin
//     header, which only reads may omit. This refuses foreign names that resolve to
//     loopback, and pages of other origins.
//   - Its Authorization header must contain the secret of a session, except for the
//     static files. The page gets that secret in exchange for the one in a link, which
//     works once, within a minute. No secret is in a cookie, in a query or in the
//     arguments of a program.
//
// Another process can take the port when this one ends. So the page encrypts its requests
// with a key that it gets with the session, and believes only responses with this run's proof.
//
// The page inserts foreign text as text, never as markup. Its Content-Security-Policy
// makes the browser refuse markup from strings, and foreign scripts.
package ui
