package bus

// This file defines the subjects on which users reach the gateway, which begin at level 8. The mappings of account BUS
// insert the name of the node, and the server checks permissions after that: see docs/reference/protocol.md.

// JetStreamPrefix returns the API prefix that a user sets in a JetStream client, in place of $JS.API.
func JetStreamPrefix(user UserKey) string { return "js." + user.NKey() }

// SharedConsumerPrefix begins the name of a consumer that the writers of a room share. Every other consumer belongs to
// the user who has created it.
const SharedConsumerPrefix = "shared-"

// GatewayPublish returns the publish permissions that every user has: for the JetStream API, for acks and responses in
// their own name, for live requests, and for the flow control of push consumers.
func GatewayPublish(user UserKey) []string {
	return []string{JetStreamPrefix(user) + ".>", "reply." + user.NKey() + ".>", RequestPublish(user), "$JS.FC.*.*.*"}
}

// RoomReply returns the subjects on which the writers of a room acknowledge the messages of its shared consumers, and
// respond to its live requests.
func RoomReply(room RoomID) string { return "reply." + string(room) + ".>" }

// ServiceDiscovery matches the subjects to which services of the NATS micro framework subscribe. Every user may, because
// some libraries stop if that is refused. Nobody can publish there.
const ServiceDiscovery = "$SRV.>"
