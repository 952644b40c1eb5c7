// Package protocol defines the subjects, headers and messages that the SDK and the services exchange.
// docs/design/protocol.md specifies them. Applications don't need this package, and its names may change.
package protocol
