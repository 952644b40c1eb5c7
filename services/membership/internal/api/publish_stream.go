package api

import (
	"crypto/subtle"
	"crypto/tls"
	"net/http"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/line"
	"unibus.internal/internal/control/access"
	"unibus.internal/services/membership/internal/api/throttle"
	"unibus.internal/services/membership/internal/rooms/recorder"
)

// publishStreamPath is the route that opens a publish stream. docs/design/protocol.md specifies what the
// connection carries after the upgrade.
const publishStreamPath = "/v1/line"

// Limits on open publish streams, per node and per user. A client needs one stream.
const (
	maxPublishStreams        = 4096
	maxPublishStreamsPerUser = 50
)

type publishStreamQuery struct {
	Binding string   `query:"binding"`
	Node    nodeName `query:"node"`
	Name    string   `query:"name" maxLength:"64"`
}

// publishStreamOperation returns the operation that upgrades an HTTP connection to a publish stream: a direct
// connection to this node's recorder, the component that stores the messages of durable rooms. The request must name
// this node and be signed for this TLS connection, and the caller must have write access to a durable room.
func publishStreamOperation() operation {
	slots := throttle.NewSemaphore("publish streams", maxPublishStreams, maxPublishStreamsPerUser)
	spec := operationSpec{id: "openLine", method: http.MethodGet, path: publishStreamPath}

	return newOperation[publishStreamQuery, emptyRequest](spec, publishStreamOpen, []int{http.StatusSwitchingProtocols},
		func(a *api, x *exchange, in *publishStreamQuery) error {
			if localNode := a.view.Config().Node; string(in.Node) != localNode {
				return bus.E(bus.Conflict, "this is node %s", localNode)
			}
			if !matchesTLSBinding(x.r.TLS, in.Binding) {
				return bus.E(bus.Conflict,
					"the request was signed for another TLS connection: a proxy between the client and this node is terminating TLS")
			}
			if !slices.ContainsFunc(x.caller.access.Rooms, func(g access.Grant) bool { return g.Durable && g.Role.MayPublish() }) {
				return bus.E(bus.Forbidden, "you do not have write access to any durable room")
			}

			release, err := slots.Acquire(x.caller.key)
			if err != nil {
				return err
			}
			conn, buffered, err := http.NewResponseController(x.w).Hijack()
			if err != nil {
				release()
				return invalidf("a publish stream needs HTTP/1.1")
			}

			x.status = http.StatusSwitchingProtocols
			publisher := recorder.Caller{
				Key: x.caller.key, Access: x.caller.access, From: conn.RemoteAddr().String(),
				Name: strings.ToValidUTF8(in.Name, ""),
			}
			sentTooEarly := buffered.Reader.Buffered() > 0 // a client must wait for the response before it sends anything
			go func() {
				defer release()
				defer x.auth.conns.OnConnState(conn, http.StateClosed) // net/http doesn't report the close of a hijacked connection
				if sentTooEarly {
					line.ForceClose(conn)
					return
				}
				a.recorder.PublishStreams.Serve(conn, publisher)
			}()
			return nil
		})
}

// matchesTLSBinding reports whether a publish stream request was signed for the TLS connection on which it
// arrived. Otherwise a TLS-terminating proxy could publish as any user whose requests it forwards.
func matchesTLSBinding(c *tls.ConnectionState, binding string) bool {
	if c == nil {
		return false
	}
	expected, err := line.ChannelBinding(c)
	return err == nil && subtle.ConstantTimeCompare([]byte(expected), []byte(binding)) == 1
}

// publishStreamOpenAPI returns the OpenAPI description of the route that opens a publish stream.
func publishStreamOpenAPI() jsonObject {
	responses := jsonObject{"101": jsonObject{"description": "The connection now carries the binary publishing protocol."}}
	for _, status := range []string{"400", "401", "403", "409", "429", "503"} {
		responses[status] = jsonObject{"$ref": "#/components/responses/" + status}
	}
	return jsonObject{"get": jsonObject{
		"operationId": "openLine", "tags": []string{"rooms"}, "summary": "Open a dedicated connection for publishing to durable rooms",
		"description": "Upgrades an HTTP/1.1 connection to a binary protocol that bypasses NATS, for faster publishing " +
			"to rooms that store messages. You get status 403 if you can't publish to any such room. The request is signed " +
			"for one node and one TLS connection, so you get 409 if it reaches another node or a proxy terminates TLS. In " +
			"that case, publish over NATS instead. docs/design/protocol.md specifies the protocol.",
		"parameters": []jsonObject{
			stringParameter("query", "binding", "32 bytes of keying material exported from this TLS connection (RFC 5705) with "+
				"the label `EXPERIMENTAL unibus line`, in unpadded base64url."),
			stringParameter("query", "node", "The name of the node that you are connecting to, such as n1."),
			stringParameter("query", "name", "A name for the connection, which is shown in the list of connections."),
		},
		"responses": responses,
	}}
}
