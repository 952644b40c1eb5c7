// Package ui serves the local web interface started by "unibusctl ui". All actions run as the user who started it.
//
// The user's private key and the keys of encrypted rooms never leave this process. The browser loads a few static
// files, sends requests to this process, and receives updates over one event stream.
//
// The server listens on a loopback address, which other local users and any website open in the browser can also
// reach. It therefore checks each request in two ways.
//
// First, the Host and Origin headers must exactly match the server's address. Only reads may omit Origin. This blocks
// DNS rebinding and cross-origin requests.
//
// Second, everything except the static files requires a session secret in the Authorization header. The browser
// obtains it through a single-use login link that is valid for one minute. Secrets never appear in cookies, query
// strings or process arguments.
//
// Another process could take over the port after this one exits. The browser therefore encrypts its requests with a
// key that it receives at login, and accepts only responses that prove they came from the same server process.
//
// To prevent script injection, untrusted content is always inserted as text, never as HTML. The
// Content-Security-Policy also blocks HTML built from strings and scripts from other origins.
package ui
