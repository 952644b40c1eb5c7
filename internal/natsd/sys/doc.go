// Package sys is a client for nats-server's system and monitoring APIs. It is also the one place that defines the
// minimum supported nats-server version.
//
// This package is for server code only. Applications should use [unibus.internal/bus/client].
//
// What you can do depends on how you connect:
//
//   - The control-plane account, CTRL, imports part of the system API (see accounts.conf in deploy/nats). It can list
//     connections, close one, or ask a client to reconnect.
//   - The system account's key (sys) can read VARZ and JSZ, reload a server, or remove one from the cluster.
//   - Without logging in, you can read a client port's INFO line, and the monitoring port on loopback.
//
// Apart from the version check, the package applies no policy. Callers decide which connections to close and what
// counts as healthy. If a server doesn't respond, you get an error or a result that lists it as missing, never just an
// empty result.
package sys
