package controls

const (
	storeCheck = "services/membership/internal/guard/storecheck"
	nodeHealth = "services/membership/internal/node"
	nodeRepair = nodeHealth + "/repair"
)

// damageControls keep the damage of one disk from reaching the other nodes, and a wrong verdict from doing harm.
var damageControls = []Control{
	{
		"half-deleted", "a crash during the deletion of a room is reported as damage",
		[]Edit{{storeCheck + "/store.go", " || s.isHalfDeleted(r) {", " {"}},
		[]Test{{Dir: storeCheck, Name: "TestCrashDuringADeletionIsNoDamage"}},
	},
	{
		"set-aside", "a replica that has lost messages leads, and the healthy nodes delete them too",
		[]Edit{{storeCheck + "/check.go", "case !isLogDamaged && !areMessagesDamaged:", "case true || isLogDamaged || areMessagesDamaged:"}},
		[]Test{{Dir: storeCheck, Name: "TestCheckSetsDamagedReplicasAside"}},
	},
	{
		"witnesses", "a deleted block passes for retention, and with it a revoke",
		[]Edit{{storeCheck + "/messages.go", "if !isExplained {", "if false && !isExplained {"}},
		[]Test{{Dir: storeCheck, Name: "TestWatchFindsDamageThatTheServerForgets"}},
	},
	{
		"restart-in-turn", "two damaged nodes wait for each other for ever, and keep their damaged files",
		[]Edit{{nodeHealth + "/restart.go", "willWithdraw := p.Node > in.node &&", "willWithdraw :="}},
		[]Test{{Dir: nodeHealth, Name: "TestRestartForDamageWaitsForTheOthers"}},
	},
	{
		"end-mark", "after a power cut no replica of an emptied stream can be elected",
		[]Edit{{storeCheck + "/crash.go", "return true, in.writeEndMarker()", "return false, nil"}},
		[]Test{{Dir: storeCheck, Name: "TestCheckMarksTheEndOfAnEmptiedStream"}},
	},
	{
		"zero-end", "after a power cut the servers cannot read the next files and messages",
		[]Edit{{storeCheck + "/crash.go", `len(blocks) == 0 || blocks[len(blocks)-1].Fault == ""`, "len(blocks) >= 0"}},
		[]Test{{Dir: "test/power", Name: "TestBlocksThatEndInZeros", WantMessage: "has read the zeros"}},
	},
	{
		"compressed-replay", "after a crash the servers destroy a block of a compressed stream, on every node",
		[]Edit{{storeCheck + "/crash.go", "return in.protectCompressed()", "return false, nil"}},
		[]Test{{Dir: storeCheck, Name: "TestCheckProtectsCompressedBlocks"}},
	},
	{
		"log-by-order", "nodes with the same wrong verdict discard their logs, and elect an empty replica",
		[]Edit{{storeCheck + "/check.go", "case isReplacementOrdered:", "case isReplacementOrdered || true:"}},
		[]Test{{Dir: storeCheck, Name: "TestLogIsDiscardedOnlyByOrder"}},
	},
	{
		"stale-copy", "files that were replaced long ago are put back after a power cut",
		[]Edit{{storeCheck + "/notice.go", "if result.isComplete || hasNewerSnapshot {", "if false && hasNewerSnapshot {"}},
		[]Test{{Dir: storeCheck, Name: "TestReplacedFilesAreNeverPutBack"}},
	},
	{
		"current-source", "a stream is recovered from a copy that lacks confirmed messages",
		[]Edit{{nodeRepair + "/plan.go", "replicas[node].Position.Compare(confirmed) < 0", "confirmed.Index == 0"}},
		[]Test{{Dir: nodeRepair, Name: "TestPlanNeverGivesUpTheNewestLog"}},
	},
	{
		"consumer-state", "one flipped bit in the state of a queue skips its jobs",
		[]Edit{{storeCheck + "/consumers.go", "return atomicfile.Write(path, baseData, 0o600, atomicfile.SyncFile)", "_ = atomicfile.Write\nreturn nil"}},
		[]Test{{Dir: storeCheck, Name: "TestStateOfAConsumerComesFromItsLog"}},
	},
}
