package controls

const doubtDir = "services/membership/internal/node/suspect"

// doubtControls has the controls for short replicas, and for a node that begins with an empty store.
var doubtControls = []Control{
	{
		"empty-start-restart-once", "a node restarts again and again for one empty start",
		[]Edit{{doubtDir + "/decide.go", "case f.HasRestarted:", "case false:"}},
		[]Test{{Dir: doubtDir, Name: "TestDecide"}},
	},
	{
		"empty-start-memory", "the restart after an empty start destroys a memory stream",
		[]Edit{{doubtDir + "/decide.go", "case f.HasOnlyCopyInMemory:", "case false:"}},
		[]Test{{Dir: doubtDir, Name: "TestDecide"}},
	},
	{
		"empty-start-peers-serve", "a node discards replicas while another is down",
		[]Edit{{doubtDir + "/decide.go", "case !f.PeersServing:", "case false:"}},
		[]Test{{Dir: doubtDir, Name: "TestDecide"}},
	},
	{
		"empty-start-second-node", "two empty nodes copy from each other",
		[]Edit{{doubtDir + "/decide.go", " && f.PeerStartedEmpty &&", " && false &&"}},
		[]Test{{Dir: doubtDir, Name: "TestDecide"}},
	},
	{
		"empty-start-deadline", "a program keeps the gate closed after an empty start",
		[]Edit{{doubtDir + "/decide.go", "BlocksRestarts = f.WaitedFor < maxReadinessWait", "BlocksRestarts = true"}},
		[]Test{{Dir: doubtDir, Name: "TestDecide"}},
	},
	{
		"empty-start-last-copy", "a replica is replaced from a leader that has fewer messages",
		[]Edit{{doubtDir + "/judge.go", " || c.Peers[leaderIndex].HasFewer >= Likely", ""}},
		[]Test{{Dir: doubtDir, Name: "TestJudge"}},
	},
	{
		"empty-start-busy", "a busy replica counts as whole because its counts show nothing",
		[]Edit{{doubtDir + "/judge.go", "hasNothingToRecover || isEqual", "hasNothingToRecover || isEqual || comparison.Local.isCurrent()"}},
		[]Test{{Dir: doubtDir, Name: "TestJudge"}},
	},
	{
		"empty-start-old-order", "an order from before an outage discards replicas",
		[]Edit{{storeCheck + "/resync_repair.go", " && now.Sub(o.IssuedAt).Abs() < ResyncOrderTTL", ""}},
		[]Test{{Dir: storeCheck, Name: "TestOutdatedOrderLeavesNewReplica"}},
	},
	{
		"empty-start-settings", "a refill keeps damaged settings",
		[]Edit{{storeCheck + "/empty_settings.go", "string(checksum) != settingsChecksum(hashKey, settings)", "false"}},
		[]Test{{Dir: storeCheck, Name: "TestRefillKeepsInterestSettings"}},
	},
	{
		"empty-start-gate", "the next node restarts while a new one may lack messages",
		[]Edit{{ctlDir + "/internal/ops/gate/suspect.go", "case n.Doubts.Waits, isStrict:", "case isStrict:"}},
		[]Test{{Dir: ctlDir + "/internal/ops/gate", Name: "TestGateWaitsForAnEmptyStart"}},
	},
	{
		"empty-start-loss", "consumers skip confirmed messages after a new disk",
		[]Edit{
			{doubtDir + "/tracker.go", "if mayHaveSkipped || ", "if false && mayHaveSkipped || "},
			// The counts would find the same replicas.
			{doubtDir + "/comparison.go", "return bothPeersHaveMore || trustedPeersStillHaveMore", "return false && (bothPeersHaveMore || trustedPeersStillHaveMore)"},
			// They would also make the node hand over its consumers to a peer that has more messages.
			{doubtDir + "/comparison.go", "if hasMoreMessages &&", "if false && hasMoreMessages &&"},
		},
		[]Test{{Dir: accountsDir, Name: "TestNewDiskLosesNoMessage", WantMessage: "has skipped the confirmed messages"}},
	},
	{
		"empty-start-refill", "a refill makes short replicas first",
		[]Edit{{storeCheck + "/empty_settings.go", "if exists(s.root) || !exists(oldRoot) {", "if true {"}},
		[]Test{{Dir: accountsDir, Name: "TestRefillSkipsNoMessageOfInterestStreams", WantMessage: "more restarts"}},
	},
	{
		"short-restarts-of-a-day", "a node restarts again and again while programs change their streams",
		[]Edit{{doubtDir + "/decide.go", "case f.RestartsInLastDay >= MaxRestartsPerDay:", "case false:"}},
		[]Test{{Dir: doubtDir, Name: "TestDecide"}},
	},
	{
		"short-peers-agree", "a short replica is replaced although the other two differ",
		[]Edit{{doubtDir + "/judge.go", "return peersAgree && c.allPeers(", "return c.allPeers("}},
		[]Test{{Dir: doubtDir, Name: "TestJudge"}},
	},
	{
		"short-later-witness", "a replica is found short because another was counted earlier",
		[]Edit{{doubtDir + "/evidence.go", "return !r.To.Add(delay).After(later.From) && isEarlierInLog && r.LastSeq <= later.LastSeq", "return isEarlierInLog || true"}},
		[]Test{{Dir: doubtDir, Name: "TestLacks"}},
	},
	{
		"short-loss", "consumers skip confirmed messages after a change of settings that a node has missed",
		[]Edit{{doubtDir + "/comparison.go", "return bothPeersHaveMore || trustedPeersStillHaveMore", "return false && (bothPeersHaveMore || trustedPeersStillHaveMore)"}},
		[]Test{{Dir: accountsDir, Name: "TestShortReplicasAreRepairedBehindTheGate", WantMessage: "of its replicas may lack messages"}},
	},
	{
		"short-room", "a room's limit rises while a node goes on dropping messages by the former one",
		[]Edit{{"internal/room/history/raise.go", "if got.Discard != jetstream.DiscardOld {", "if true {"}},
		[]Test{{Dir: accountsDir, Name: "TestRoomKeepsItsLimitsWhileANodeIsAway", WantMessage: "the limit was raised"}},
	},
	{
		"room-limit-returns", "a service that has read outdated limits sets them again, which deletes messages on every node",
		[]Edit{before("internal/room/history/raise.go", "return limitsWaitError(room, behind)",
			"_, _ = js.UpdateStream(context.WithoutCancel(ctx), s.CachedInfo().Config)")},
		[]Test{{Dir: accountsDir, Name: "TestUnconfirmedRaiseDeletesNoMessage", WantMessage: "the old limit has deleted"}},
	},
	{
		"room-limit-repeated", "a second request raises a room's limit although a node has missed it",
		[]Edit{{"internal/room/history/history.go", "isRaised || opts.mustConfirm", "isRaised"}},
		[]Test{{Dir: accountsDir, Name: "TestUnconfirmedRaiseDeletesNoMessage", WantMessage: "the second attempt succeeded"}},
	},
	{
		"room-above-limits", "the backup of a room that holds more than its limits allow cannot be restored",
		[]Edit{{"cli/unibusctl/internal/data/backup/contents_write.go", "if contents.streamBytes >= ", "if false && contents.streamBytes >= "}},
		[]Test{{Dir: accountsDir, Name: "TestRoomAboveItsLimitsIsRestored", WantMessage: ", want 0:"}},
	},
}
