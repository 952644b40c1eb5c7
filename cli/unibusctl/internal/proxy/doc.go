// Package proxy connects NATS programs that have no TLS or login to one application account, as one user.
//
// Each connection of a program gets its own connection to a node, and ends with it. The proxy replaces the program's CONNECT, and
// hides the nodes' addresses. It passes on nothing else from the program until the node has confirmed the account, and it never
// stores or repeats a message.
//
// If a login fails, the proxy logs why, and closes the socket without an error. The program cannot mend the proxy's credential, and
// most libraries stop for good after two refusals.
package proxy
