package controls

const assignmentsDir = "services/membership/internal/node/assignments"

// assignmentControls has the controls for a node that has forgotten consumers.
var assignmentControls = []Control{
	{
		"forgotten-last-copy", "a node adopts metadata that lacks a consumer which only it has",
		[]Edit{{assignmentsDir + "/decide.go", " && len(f.peers[node].extra) == 0", ""}},
		[]Test{{Dir: assignmentsDir, Name: "TestDecide"}},
	},
	{
		"forgotten-leader", "a node that has forgotten consumers keeps leading the metadata",
		[]Edit{{assignmentsDir + "/decide.go", "d.successor = source", `d.successor = ""`}},
		[]Test{{Dir: assignmentsDir, Name: "TestDecide"}},
	},
	{
		"forgotten-same-index", "nodes compare their consumers at different positions, and raise false alarms",
		[]Edit{{assignmentsDir + "/tracker.go", "local.digestAt(s.Index) == s.Digest", "local.digestAt(local.Last) == s.Digest"}},
		[]Test{{Dir: assignmentsDir, Name: "TestLaggingNodesNeverDiffer"}},
	},
	{
		"handover-key", "the auth service admits any key to the system account",
		[]Edit{{"services/authcallout/internal/callout/handover.go", " && identity.User.NKey() == s.cfg.HandoverKey", ""}},
		[]Test{{Dir: "services/authcallout/internal/callout", Name: "TestHandoverKeyMustBeProven"}},
	},
}
