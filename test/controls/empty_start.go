package controls

const emptyStartDir = "services/membership/internal/emptystart"

// emptyStartControls has the controls for a node that begins with an empty store.
var emptyStartControls = []Control{
	{
		"empty-start-restart-once", "a node restarts again and again for one empty start",
		[]Edit{{emptyStartDir + "/decide.go", "case f.HasRestarted:", "case false:"}},
		[]Test{{Dir: emptyStartDir, Name: "TestDecide"}},
	},
	{
		"empty-start-memory", "the restart after an empty start destroys a memory stream",
		[]Edit{{emptyStartDir + "/decide.go", "case f.HasOnlyCopyInMemory:", "case false:"}},
		[]Test{{Dir: emptyStartDir, Name: "TestDecide"}},
	},
	{
		"empty-start-peers-serve", "a node discards replicas while another is down",
		[]Edit{{emptyStartDir + "/decide.go", "case !f.PeersServe:", "case false:"}},
		[]Test{{Dir: emptyStartDir, Name: "TestDecide"}},
	},
	{
		"empty-start-second-node", "two empty nodes copy from each other",
		[]Edit{{emptyStartDir + "/decide.go", "case f.HasEmptyPeer && ", "case false && "}},
		[]Test{{Dir: emptyStartDir, Name: "TestDecide"}},
	},
	{
		"empty-start-deadline", "a program keeps the gate closed after an empty start",
		[]Edit{{emptyStartDir + "/decide.go", "statusCommand, f.Waited < maxWait", "statusCommand, true"}},
		[]Test{{Dir: emptyStartDir, Name: "TestDecide"}},
	},
	{
		"empty-start-last-copy", "a replica is replaced from a leader that has fewer messages",
		[]Edit{{emptyStartDir + "/judge.go", " || c.Peers[i].HasFewer", ""}},
		[]Test{{Dir: emptyStartDir, Name: "TestJudge"}},
	},
	{
		"empty-start-busy", "a busy replica counts as whole because its counts show nothing",
		[]Edit{{emptyStartDir + "/judge.go", "isConsumed || isEqual", "isConsumed || isEqual || c.IsCurrent"}},
		[]Test{{Dir: emptyStartDir, Name: "TestJudge"}},
	},
	{
		"empty-start-old-order", "an order from before an outage discards replicas",
		[]Edit{{storeCheck + "/empty_start.go", " && now.Sub(o.Given).Abs() < EmptyStartOrderTTL", ""}},
		[]Test{{Dir: storeCheck, Name: "TestOutdatedOrderLeavesNewReplica"}},
	},
	{
		"empty-start-settings", "a refill keeps damaged settings",
		[]Edit{{storeCheck + "/empty_settings.go", "string(checksum) != settingsChecksum(hashKey, settings)", "false"}},
		[]Test{{Dir: storeCheck, Name: "TestRefillKeepsInterestSettings"}},
	},
	{
		"empty-start-gate", "the next node restarts while a new one may lack messages",
		[]Edit{{ctlDir + "/rollout/gate_empty_start.go", "case n.EmptyStart.Waits, isStrict:", "case isStrict:"}},
		[]Test{{Dir: ctlDir + "/rollout", Name: "TestGateWaitsForAnEmptyStart"}},
	},
	{
		"empty-start-loss", "consumers skip confirmed messages after a new disk",
		[]Edit{{emptyStartDir + "/tracker.go", "if s.Created.Before(began) {", "if false {"}},
		[]Test{{Dir: accountsDir, Name: "TestNewDiskLosesNoMessage", WantMessage: "has skipped the confirmed messages"}},
	},
	{
		"empty-start-refill", "a refill makes short replicas first",
		[]Edit{{storeCheck + "/empty_settings.go", "if exists(s.root) || !exists(former) {", "if true {"}},
		[]Test{{Dir: accountsDir, Name: "TestRefillSkipsNoMessageOfInterestStreams", WantMessage: "more restarts"}},
	},
}
