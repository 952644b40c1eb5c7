package sys

import (
	"context"
	"encoding/json"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"
)

// Outcome is the result of asking a server to close a client connection.
type Outcome string

// The outcomes. Only Closed and Gone confirm that the connection no longer exists. For a leaf node, see [LeafLink].
const (
	Closed      Outcome = "closed"      // we closed it, or the server reported that it closed
	Gone        Outcome = "gone"        // the server has no such connection
	Unreachable Outcome = "unreachable" // no server with that id is reachable
	Silent      Outcome = "silent"      // no answer in time
	Refused     Outcome = "refused"     // the server answered anything else
)

// IsConfirmed reports whether the connection certainly no longer exists.
func (o Outcome) IsConfirmed() bool { return o == Closed || o == Gone }

// KickRequest returns the request that makes a server close a connection at once,
// without notice to its client (nats-server events.go, kickClient).
func KickRequest(server string, cid uint64) (subject string, body []byte) {
	return "$SYS.REQ.SERVER." + server + ".KICK", connectionRequest(cid)
}

// LameDuckRequest returns the request that makes a server advise one client to reconnect
// (events.go, ldmClient). The server ignores the request if it has no reply subject.
func LameDuckRequest(server string, cid uint64) (subject string, body []byte) {
	return "$SYS.REQ.SERVER." + server + ".LDM", connectionRequest(cid)
}

func connectionRequest(cid uint64) []byte {
	return append(strconv.AppendUint([]byte(`{"cid":`), cid, 10), '}')
}

// OutcomeOf returns the Outcome that m, a server's response to a KickRequest, reports.
func OutcomeOf(m *nats.Msg) Outcome {
	if len(m.Data) == 0 {
		return Unreachable // no responders
	}

	var response Response[struct{}]
	switch err := json.Unmarshal(m.Data, &response); {
	case err != nil:
		return Refused
	case response.Error == nil:
		return Closed
	case strings.Contains(response.Error.Description, "no such client"):
		return Gone
	}
	return Refused
}

// Kick asks the server with the given ID to close the client connection cid. It waits for the response until ctx is done.
func Kick(ctx context.Context, nc *nats.Conn, server string, cid uint64) Outcome {
	subject, body := KickRequest(server, cid)
	m, err := nc.RequestWithContext(ctx, subject, body)
	switch {
	case err == nil:
		return OutcomeOf(m)
	case ctx.Err() != nil:
		return Silent
	}
	return Unreachable // nats.ErrNoResponders, or nc is not connected
}
