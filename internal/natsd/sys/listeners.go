package sys

// ForeignListener describes a kind of nats-server listener other than the client and route ports. Such a listener can have its
// own logins, which bypass the auth callout.
type ForeignListener struct {
	Kind string // gateway, leafnode, mqtt or websocket
	Open bool
}

// ForeignListeners reports, for each of gateway, leafnode, MQTT and WebSocket, whether the server has it enabled, which
// would offer a way in that unibus didn't set up. An outgoing leaf node connection counts too, because the other end
// can then use the account.
//
// A leaf node listener doesn't count if an application account is declared to accept leaf nodes. Only a login there can
// show whether the listener has users of its own.
func (v *Varz) ForeignListeners() []ForeignListener {
	hasUndeclaredPort := v.Leaf.Port != 0 && len(LeafAccountsIn(v.Metadata)) == 0
	return []ForeignListener{
		{"gateway", v.Gateway.Port != 0},
		{"leafnode", hasUndeclaredPort || len(v.Leaf.Remotes) > 0},
		{"mqtt", v.MQTT.Port != 0},
		{"websocket", v.Websocket.Port != 0},
	}
}
