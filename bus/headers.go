package bus

import "strings"

// IsKeptHeader reports whether a durable room stores a header: one that begins with HeaderPrefix, or traceparent,
// tracestate or Content-Type. These three may be in any case, and keep the sender's spelling.
func IsKeptHeader(name string) bool {
	return strings.HasPrefix(name, HeaderPrefix) ||
		strings.EqualFold(name, "traceparent") || strings.EqualFold(name, "tracestate") || strings.EqualFold(name, "Content-Type")
}
