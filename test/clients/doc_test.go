// Package clients tests stock NATS clients: the examples and calls of the manual, and reconnects while nodes fail.
package clients
