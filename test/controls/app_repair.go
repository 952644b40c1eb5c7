package controls

// appRepairControls has the controls for the deep check, refills and the gate in application accounts.
var appRepairControls = []Control{
	{
		"app-deep-check", "the deep check says OK although a replica in an account is damaged",
		[]Edit{{ctlDir + "/internal/cmd/watchcmd/cluster_check_deep.go", "appResults = compare.AppReplicas(ctx, reach)", ""}},
		[]Test{{Dir: accountsDir, Name: "TestDeepCheckFindsDamageInAccounts", WantMessage: "before the damage"}},
	},
	{
		"app-only-copy", "a rollout may stop the node that has the only complete copy of a stream",
		[]Edit{{ctlDir + "/internal/ops/gate/sole_copies.go", "if g.IgnoresIncomplete {", "if true {"}},
		[]Test{{Dir: accountsDir, Name: "TestRepairOfTwoIncompleteReplicas", WantMessage: "Code:0}, want exit 3"}},
	},
	{
		"app-deep-unread", "the deep check says OK about a stream that it could not read",
		[]Edit{{ctlDir + "/internal/ops/compare/unread.go", " || c.ReadFailed ", " "}},
		[]Test{{Dir: ctlDir + "/internal/ops/compare", Name: "TestUnreadStreamIsUnknown"}},
	},
	{
		"app-refill-unread", "a refill takes the counts of a stream that it could not read for a comparison",
		[]Edit{{ctlDir + "/internal/ops/resync/refill_accounts.go", " && !c.ReadFailed", ""}},
		[]Test{{Dir: ctlDir + "/internal/ops/resync", Name: "TestRefillFromEqualReplicasOfAccounts"}},
	},
	{
		"app-deep-reader", "the deep check puts a consumer on an interest stream",
		[]Edit{{ctlDir + "/internal/ops/compare/app_replicas.go", "case config.Retention == interestRetention:", "case false:"}},
		[]Test{{Dir: ctlDir + "/internal/ops/compare", Name: "TestWhyNotRead"}},
	},
	{
		"app-deep-expiry", "a late timer of a healthy replica counts as damage",
		[]Edit{{ctlDir + "/internal/ops/compare/app_counts.go", "return true, areBothCurrent && !mayHoldExpired", "return true, areBothCurrent || mayHoldExpired"}},
		[]Test{{Dir: ctlDir + "/internal/ops/compare", Name: "TestJudgeCounts"}},
	},
	{
		"app-refill-loss", "a refill copies the loss of another node in an account",
		[]Edit{{ctlDir + "/internal/ops/resync/refill_accounts.go", "case d.Node == node, ", `case d.Node != "", `}},
		[]Test{{Dir: ctlDir + "/internal/ops/resync", Name: "TestRefillFromEqualReplicasOfAccounts"}},
	},
	{
		"app-refill-surplus", "a refill destroys messages that the two other nodes have lost",
		[]Edit{{ctlDir + "/internal/ops/resync/refill_accounts.go", "nodeIsSoleHolder && mayDiscard:", "nodeIsSoleHolder:"}},
		[]Test{{Dir: ctlDir + "/internal/ops/resync", Name: "TestRefillFromEqualReplicasOfAccounts"}},
	},
	{
		"app-gate-progress", "a replica that does not advance counts as being copied",
		[]Edit{{"internal/natsd/copyprogress/progress.go", "return lastSeq > previous.lastSeq", "return true"}},
		[]Test{{Dir: ctlDir + "/internal/ops/gate", Name: "TestGateWaitsForAccounts"}},
	},
	{
		"app-gate-deadline", "a program that keeps writing, or scales its streams again and again, blocks a rollout",
		[]Edit{{ctlDir + "/internal/ops/gate/copy_wait.go", "hasProgressed = hasProgressed || r.lastSeq <= targetSeq", "hasProgressed = r.lastSeq+targetSeq > 0"}},
		[]Test{{Dir: ctlDir + "/internal/ops/gate", Name: "TestGateWaitsForAccounts"}},
	},
	{
		"app-gate-copy", "the gate opens over a copy that only needs more time",
		[]Edit{{ctlDir + "/internal/ops/gate/accounts_wait.go", " && !w.isAnyBelowTarget(lagging):", ":"}},
		[]Test{{Dir: ctlDir + "/internal/ops/gate", Name: "TestGateWaitsForAccounts"}},
	},
	{
		"app-gate-strict", "a node is given up while a stream has no other current replica",
		[]Edit{{ctlDir + "/internal/ops/gate/accounts_wait.go", "case w.isStrict:", ""}},
		[]Test{{Dir: ctlDir + "/internal/ops/gate", Name: "TestGateWaitsForAccounts"}},
	},
}
