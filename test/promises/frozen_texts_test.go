package promises

import (
	"strings"
	"testing"
)

// frozenTexts lists the source lines whose wording other releases depend on. TestFrozenTexts in internal/condition pins the health
// messages, and TestPipedOutput the descriptions of changes.
var frozenTexts = []struct{ file, text string }{
	// Clients up to level 10 recognise these errors by their text.
	{"bus/change/nonces.go", `no quorum: the nonce was not recorded`},
	{"bus/change/rooms.go", `was archived; an id is never used again`},
	{"bus/change/rooms.go", `"no room %s"`},
	{"bus/admin/rooms.go", `"no room %s"`},
	{"bus/lease/decide.go", `this node cannot decide now: `},
	{"services/membership/api/may.go", `"no room %s"`},
	{"services/membership/api/api.go", `there is no such route`},
	{"services/membership/api/decode.go", `%s has an unknown field`},
	{"services/membership/api/problem.go", `a signed request of an active user is needed`},
	{"services/membership/internal/gateway/ask.go", `you may not write into room %s`},
	{"services/membership/internal/storecheck/commands.go", `does not wait for another node`},
	{"services/membership/internal/storecheck/commands.go", `still uses the damaged files`},
	// unibusctl join takes the node's description of the change apart.
	{"bus/change/enroll.go", `"already_" + `},
	{"bus/change/enroll.go", `"%s, in place of the key %s"`},
	// These are stored in audit entries and room messages, which every release must be able to read.
	{"bus/admin/users.go", `"expiry never"`},
	{"bus/admin/users.go", `"expiry", `},
	{"bus/admin/users.go", `words, "role", `},
	{"bus/admin/consequences.go", `{"account " + `},
	{"bus/admin/consequences.go", `:= "account " + `},
	{"bus/admin/logins.go", `"account %.32s"`},
	{"bus/hook/hook.go", `, no longer reported since `},
	{"cli/unibusctl/internal/rooms/alerts/actions.go", `"alert %s of #%d"`},
	{"cli/unibusctl/internal/rooms/alerts/actions.go", `"%d alerts of #%d"`},
	{"cli/unibusctl/internal/rooms/alerts/actions.go", `Ack: "acknowledged", Unack: "unacknowledged", Resolve: "resolved", Snooze: "snoozed"`},
	{"services/membership/api/webhook.go", `[this hook expires at `},
	{"services/authcallout/callout/audit.go", `", calls itself "`},
	{"services/membership/node/node.go", `" serves again"`},
}

// Each frozen text is unchanged, and is marked so that nobody rewords it by accident.
func TestFrozenTextsAreKept(t *testing.T) {
	for _, frozen := range frozenTexts {
		isKept := false
		for line := range strings.Lines(today.readFile(t, frozen.file)) {
			isKept = isKept || (strings.Contains(line, frozen.text) && strings.Contains(line, "// frozen text"))
		}
		if !isKept {
			t.Errorf("%s must keep %#q, marked with // frozen text: other releases match it", frozen.file, frozen.text)
		}
	}
}
