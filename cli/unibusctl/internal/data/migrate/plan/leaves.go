package plan

import "slices"

// This file proposes a leaf node for features that neither the unibus nodes nor a proxy provide.

const (
	leafForMQTT      = "Connect the devices to a leaf node, as its own users: unibusctl token create SITE --account ACCOUNT --leaf --mqtt --out DIR"
	leafForWebSocket = "If they can send none, let a leaf node serve WebSocket to them, as its own users."
	leafForOwnUsers  = "If a program must manage its own users, keep its server as a leaf node. They stay the users of that server."
	leafForSites     = "Link each leaf node to unibus. It keeps its own users: unibusctl token create SITE --account ACCOUNT --leaf --out DIR"
)

// leafForSetting returns advice on replacing an old server setting with a leaf node, or "" if that doesn't help.
func leafForSetting(setting string) string {
	return map[string]string{
		"mqtt": leafForMQTT, "websocket.no_auth_user": leafForWebSocket, "auth_callout": leafForOwnUsers, "leafnodes": leafForSites,
	}[setting]
}

// leafForConnectionTypes returns advice on using a leaf node for a user who is limited to these connection types, or ""
// if a leaf node doesn't help.
func leafForConnectionTypes(types []string) string {
	switch {
	case slices.Contains(types, "MQTT"), slices.Contains(types, "MQTT_WS"):
		return leafForMQTT
	case slices.Contains(types, "LEAFNODE"), slices.Contains(types, "LEAFNODE_WS"):
		return leafForSites
	}
	return ""
}

// reportLeafAccess adds a note on what leaf nodes mean for access control, if any finding proposes one.
func (p *planner) reportLeafAccess() {
	if !slices.ContainsFunc(p.Findings, func(f Finding) bool { return f.Leaf != "" }) {
		return
	}
	p.addFinding(Finding{
		Kind: Note,
		What: "The programs on a leaf node are the users of that server. To unibus all of them are one machine with full rights " +
			"in the account, so it cannot list, limit or revoke one alone. " +
			"An account with leaf nodes exports nothing, and imports only subjects and services.",
		Instead: "These files allow no leaf nodes. If you choose one: unibusctl account set ACCOUNT --leaves",
	})
}
