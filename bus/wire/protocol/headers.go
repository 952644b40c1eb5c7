package protocol

import (
	"strings"

	"unibus.internal/bus"
)

// IsKeptHeader reports whether a durable room stores the named header with a message. It stores headers that begin with
// HeaderPrefix, as well as traceparent, tracestate and Content-Type. These three are matched case-insensitively and stored
// as the sender spelled them.
func IsKeptHeader(name string) bool {
	return strings.HasPrefix(name, bus.HeaderPrefix) ||
		strings.EqualFold(name, "traceparent") || strings.EqualFold(name, "tracestate") || strings.EqualFold(name, "Content-Type")
}
