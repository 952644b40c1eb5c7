// Package sys talks to nats-server itself. It knows the wire formats of the server, and is the only package that
// knows the oldest allowed version.
//
// This package is server code, and no part of the SDK: programs use [unibus.internal/bus/client].
//
// Over a connection in account CTRL, which imports a part of SYS (deploy/nats,
// accounts.conf), it lists connections, closes one, and suggests to one client that
// it reconnect. With the key sys it reads VARZ and JSZ, reloads a server, and removes
// one from the cluster. Without a connection it reads the INFO line of a client port,
// and the monitoring port on loopback.
//
// The package decides only whether a version is allowed. Callers decide which
// connections may stay and which answers are good. If a server does not answer, the
// result is an error or names the server as missing. It is never just empty.
package sys
