package controls

// accountDamageControls keep the streams of application accounts alive and whole, and keep their programs from harming the nodes.
var accountDamageControls = []Control{
	{
		"account-end-mark", "after a power cut no replica of an account's emptied stream can be elected",
		[]Edit{{storeCheck + "/account_inspect.go", "if in.serverStopped && len(in.findings) == 0 && in.hasLostOnlyEndMarker(highest) {", "if false {"}},
		[]Test{{Dir: storeCheck, Name: "TestEndOfAnEmptiedAccountStream"}},
	},
	{
		"account-copying", "a replica that was still copying counts the rest of its stream as deleted",
		[]Edit{{storeCheck + "/account_inspect.go", "if !hadLastMessage || len(currentBlocks) == 0 {", "if (!hadLastMessage && false) || len(currentBlocks) == 0 {"}},
		[]Test{{Dir: storeCheck, Name: "TestEndOfAnEmptiedAccountStream"}},
	},
	{
		"account-interest", "the replacement of a damaged replica of an interest stream lacks confirmed messages",
		[]Edit{{storeCheck + "/account_interest.go", "if config.Retention != interestRetention {", "if true {"}},
		[]Test{{Dir: storeCheck, Name: "TestReplacedInterestStreamKeepsItsSettings"}},
	},
	{
		"account-index", "a replica of an account that has lost a block leads, and the others lose it too",
		[]Edit{{storeCheck + "/account_losses.go", "if isLost {", "if false && isLost {"}},
		[]Test{{Dir: storeCheck, Name: "TestAccountDamageIsSetAside"}},
	},
	{
		"account-removals", "the acknowledgements of a work queue set its replicas aside",
		[]Edit{{storeCheck + "/account_losses.go", " || c.deleted[seq] || ", " || "}},
		[]Test{{Dir: storeCheck, Name: "TestAccountRemovalIsNoDamage"}},
	},
	{
		"account-last-copy", "the only replica of a stream is set aside",
		[]Edit{{storeCheck + "/account_check.go", `if !r.isRepairable() || r.raftDir == "" {`, "if false {"}},
		[]Test{{Dir: storeCheck, Name: "TestSingleReplicaIsOnlyReported"}},
	},
	{
		"account-restart", "a program restarts a server by uploading a damaged block",
		[]Edit{{nodeRepair + "/account_recovery.go", "(notice.NotCausedByApp && isWorthTheLoss)", "isWorthTheLoss"}},
		[]Test{{Dir: nodeRepair, Name: "TestProgramsCannotRestartAServer"}},
	},
	{
		"account-gate", "a program blocks rollouts by uploading a damaged block",
		[]Edit{{nodeRepair + "/account_recovery.go", "(notice.NotCausedByApp && notice.State == storecheck.StateInUse)", "notice.State == storecheck.StateInUse"}},
		[]Test{{Dir: nodeRepair, Name: "TestProgramsCannotCloseTheGate"}},
	},
	{
		"account-end-order", "the nodes give up messages that one of them still has",
		[]Edit{{nodeRepair + "/account_recovery.go", "!replicas.anyReplica(hasAwaitedMessages) {", "(true || !replicas.anyReplica(hasAwaitedMessages)) {"}},
		[]Test{{Dir: nodeRepair, Name: "TestEndIsMarkedOnlyIfNoNodeHasIt"}},
	},
}
