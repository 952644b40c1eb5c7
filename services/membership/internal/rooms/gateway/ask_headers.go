package gateway

import (
	"strings"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

// maxRelayedHeaderBytes limits the headers of a live request or response.
const maxRelayedHeaderBytes = 8 << 10

// relayedHeaders returns the headers of a live (request-reply) request or response that the gateway passes on, or nil
// if there are none. It returns a bus.Invalid error if they are too large or malformed.
func relayedHeaders(in nats.Header) (out nats.Header, err error) {
	size := 0
	for name, values := range in {
		if !isRelayedHeader(name) {
			continue
		}

		for _, value := range values {
			size += len(name) + len(value)
			if size > maxRelayedHeaderBytes {
				return nil, bus.E(bus.Invalid, "the headers are larger than %d KiB", maxRelayedHeaderBytes>>10)
			}
			if !isHeaderName(name) || strings.ContainsFunc(value, isForbiddenInValue) {
				return nil, bus.E(bus.Invalid, "a header has a character that is not allowed")
			}
		}

		if out == nil {
			out = make(nats.Header, len(in)+1) // +1 for the responder header
		}
		out[name] = values
	}
	return out, nil
}

// isRelayedHeader reports whether the gateway forwards a user's header with the given name. It drops names that begin
// with "Nats-", apart from the service error headers, because servers act on them. Nats-Trace-Dest, for example, would
// make a server publish on any subject with the gateway's permissions. It also drops Status, Description and the
// gateway's own headers, which clients trust. The comparison ignores case, as some clients do.
func isRelayedHeader(name string) bool {
	for _, allowed := range []string{protocol.ServiceErrorHeader, protocol.ServiceErrorCodeHeader} {
		if strings.EqualFold(name, allowed) {
			return true
		}
	}
	for _, reserved := range []string{"Status", "Description", protocol.ResponderHeader, protocol.RefusedHeader, protocol.ErrorsHeader, protocol.OneEachHeader} {
		if strings.EqualFold(name, reserved) {
			return false
		}
	}
	return !strings.EqualFold(name[:min(len(name), len("Nats-"))], "Nats-")
}

// isForbiddenInValue reports whether c is an ASCII control character other than a tab.
func isForbiddenInValue(c rune) bool { return (c < ' ' && c != '\t') || c == 0x7f }

// isHeaderName reports whether name is a valid HTTP token. Other names are unsafe because clients parse them
// differently: a client that trims spaces could read one as a reserved name.
func isHeaderName(name string) bool {
	return name != "" && !strings.ContainsFunc(name, func(c rune) bool {
		return c <= ' ' || c > '~' || strings.ContainsRune(`"(),/:;<=>?@[\]{}`, c)
	})
}
