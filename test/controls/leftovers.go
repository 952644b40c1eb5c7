package controls

// leftoverControls has the controls for access that must not silently outlast its reason, and for exports
// and imports added by hand.
var leftoverControls = []Control{
	{
		"hand-made-sharing", "an export by hand carries the messages of all rooms to another account, and config check only warns",
		[]Edit{{ctlDir + "/internal/ops/lint/sharing.go", "if slices.ContainsFunc(expected, rule.sameAs) ||", "if len(expected) > 0 ||"}},
		[]Test{{Dir: ctlDir + "/internal/ops/lint", Name: "TestHandMadeSharing"}},
	},
	{
		"retry-of-stolen-key", "the job of a thief runs again without a question once their victim has a new key",
		[]Edit{{"internal/control/access/continuity.go", "record.User { return s.currentKey(k) }", "record.User { return s.Person(k).User }"}},
		[]Test{{Dir: "test/queues", Name: "TestNewKeysAndLostTopics/job_of_a_stolen_key", WantMessage: "runs without a question"}},
	},
	{
		"forwarders-of-a-person", "one member takes all forwarders of the cluster by replacing their key",
		[]Edit{{"internal/control/change/forwarder_quota.go", "if otherID.person == id.person {", "if other.User == forwarder.User {"}},
		[]Test{{Dir: "internal/control/change", Name: "TestForwarderQuotaFollowsThePerson"}},
	},
	{
		"share-of-a-person", "one member fills a room by replacing their key",
		[]Edit{{"services/membership/internal/rooms/recorder/space.go", "first := firstKey(sender)", "first := sender"}},
		[]Test{{Dir: "services/membership/internal/rooms/recorder", Name: "TestShareFollowsThePerson"}},
	},
	{
		"leftover-invites", "the invite of a removed account enrols hosts into a new one",
		[]Edit{{"internal/control/admin/app_account_leftovers.go", "leftovers.addInvite(state, invite)", "_ = invite"}},
		[]Test{{Dir: accountsDir, Name: "TestNothingOutlivesItsReason/removed_account", WantMessage: "does not name the leftovers"}},
	},
	{
		"expiring-grant", "a machine loses its account without an alert",
		[]Edit{{"services/membership/internal/watch/expiry/users.go", "l.addGrants(u, use)", "_ = l.addGrants"}},
		[]Test{{Dir: "services/membership/internal/watch/expiry", Name: "TestExpiringMachines"}},
	},
}
