// Package wsconn carries the NATS protocol over a WebSocket to the API port, for hosts that cannot reach the NATS ports.
package wsconn
