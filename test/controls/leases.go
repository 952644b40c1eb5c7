package controls

// leases has the controls for lost records, for the nodes of a proof, and for frozen auth services.
var leases = []Control{
	{
		"loss-at-load", "all replicas have lost a revoke, and a service that reloads admits the user under its old lease",
		[]Edit{{"internal/control/lease/feed_apply.go", "if data.lacksKnownRevision() {", "if false {"}},
		[]Test{{Dir: "internal/control/lease", Name: "TestLostRecordsEndTheLease"}},
	},
	{
		"loss-stops", "all replicas have lost a revoke, and the user is in again",
		[]Edit{before("internal/control/lease/loss.go", "if v.lossDetector.rollback != nil {", "return")},
		[]Test{{Dir: "internal/control/lease", Name: "TestLostRecordsEndTheLease"}},
	},
	{
		"loss-checkpoint", "a restart makes a node forget that records are missing",
		[]Edit{{"internal/control/lease/loss.go", "if d.hasReached(c) {\n", "if false {\n"}},
		[]Test{{Dir: "internal/control/lease", Name: "TestLostRecordsEndTheLease"}},
	},
	{
		"loss-regression", "later records hide a lost revoke",
		[]Edit{{"internal/control/lease/loss.go", " || len(d.regressedKeys) > 0", ""}},
		[]Test{{Dir: "internal/control/lease", Name: "TestLostRecordsEndTheLease"}},
	},
	{
		"loss-majority", "one bad disk stops the whole cluster",
		[]Edit{{"internal/control/lease/placement.go", "case isIncomplete && !slices.Contains(p.incompleteNodes, node)", "case isIncomplete"}},
		[]Test{{Dir: "internal/control/lease", Name: "TestOneBadReplicaIsNotDataLoss"}},
	},
	{
		"first-stream", "a change to a recreated stream is confirmed while services still use the records of the old one",
		[]Edit{{"internal/control/lease/proof.go", " && v.firstStream.Equal(v.data.created)", ""}},
		[]Test{{Dir: "internal/control/lease", Name: "TestOnlyTheFirstStreamSkipsTheWaitForOldLeases", WantMessage: "a recreated stream"}},
	},
	{
		"every-member", "a revoke calls itself proven while the user reads on a node without a replica",
		[]Edit{before("internal/control/lease/nodes.go", "nodes := slices.Concat(peers, members.Names)", "return peers, nil")},
		[]Test{{Dir: "test/access", Name: "TestFourthNodeCountsInProofs", WantMessage: "calls itself proven while n4 is silent"}},
	},
	{
		"standby", "a frozen auth service stops the logins of its node",
		[]Edit{before("services/authcallout/internal/callout/dispatch.go", "job.isStandby = true", "return")},
		[]Test{{Dir: "test/access", Name: "TestFrozenNodeAndLostRecords/frozen_auth_service", WantMessage: "logins wait for a frozen process"}},
	},
}
