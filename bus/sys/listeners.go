package sys

// ForeignListener describes a kind of nats-server listener other than the client and route ports. Such a listener can have its
// own logins, which bypass the auth callout.
type ForeignListener struct {
	Kind string // gateway, leafnode, mqtt or websocket
	Open bool
}

// ForeignListeners reports, for each of gateway, leafnode, MQTT and WebSocket, whether the server has it enabled. An
// outgoing leaf node connection counts as open too, because the other end can then use the account. A leaf node
// listener doesn't count if the server's accounts allow leaf nodes: only a login there can show whether it has users of
// its own.
func (v *Varz) ForeignListeners() []ForeignListener {
	hasUndeclaredPort := v.Leaf.Port != 0 && len(LeafAccountsIn(v.Metadata)) == 0
	return []ForeignListener{
		{"gateway", v.Gateway.Port != 0},
		{"leafnode", hasUndeclaredPort || len(v.Leaf.Remotes) > 0},
		{"mqtt", v.MQTT.Port != 0},
		{"websocket", v.Websocket.Port != 0},
	}
}
