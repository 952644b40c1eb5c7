// Package proxy connects NATS programs that have no TLS or login to one application account, as one user.
//
// Each connection of a program gets its own connection to a node, a link. The proxy replaces the program's CONNECT, and hides the
// nodes' addresses. It passes on nothing else from the program until the node has confirmed the account. It never repeats a message,
// apart from a request for a stream or consumer that the node has refused, and only a node responds to a program's PING.
//
// A program's connection ends with its link, so that its library knows of the break. The exception is a publisher that can have lost
// nothing: it gets a new link, by a new login.
//
// If a login fails, the proxy logs why, and closes the socket without an error. The program cannot mend the proxy's credential, and
// most libraries stop for good after two refusals.
package proxy
