package controls

const (
	lastLeaseDir = "services/authcallout/internal/lastlease"
	cutoffDir    = "services/membership/internal/node/partition"
)

// sessionControls has the controls for open-ended sessions, and for the connections of a node that is cut off.
var sessionControls = []Control{
	{
		"machine-stays", "a healthy cluster disconnects each program twice a day",
		[]Edit{{calloutDir + "/open_ended.go", "if !c.isOpenEnded {", "if true {"}},
		[]Test{{Dir: calloutDir, Name: "TestOpenEndedSessionStays"}},
	},
	{
		"workload-keeps-session", "a pod's connection outlasts its platform's token for ever",
		[]Edit{{calloutDir + "/open_ended.go", `case login.Workload.ID != "":`, "case false:"}},
		[]Test{{Dir: calloutDir, Name: "TestOnlyMachinesInAccountsAreOpenEnded"}},
	},
	{
		"old-connection-extended", "the server ends an old connection with an error, although its user's expiry was extended",
		[]Edit{{calloutDir + "/renew.go", "return now.Add(ttl)", "return c.Start.Add(ttl)"}},
		[]Test{{Dir: calloutDir, Name: "TestOpenEndedSessionIsRenewedBeforeItsOldExpiry"}},
	},
	{
		"lease-overdue", "a revoked machine keeps its connection to a cut-off node for ever",
		[]Edit{{"services/authcallout/process.go", "OnOverdue: p.enforcer.CloseOverdue", "OnOverdue: func() {}"}},
		[]Test{{Dir: "test/accounts", Name: "TestNodeWithoutLeaseClosesAtTheBound", WantMessage: "the end of the revoked user's connection"}},
	},
	{
		"last-lease-saved", "a restart of an auth service during a short loss of the quorum closes all old connections",
		[]Edit{{lastLeaseDir + "/watch.go", "leases := file.load()", "leases := history{}"}},
		[]Test{{Dir: lastLeaseDir, Name: "TestOverdueOneTTLAfterTheLastLease"}},
	},
	{
		"no-routes-closes", "the clients of a node without routes store nothing for the whole outage",
		[]Edit{{cutoffDir + "/watch.go", "closeUsers(ctx, cfg)", ""}},
		[]Test{{Dir: "test/accounts", Name: "TestNodeWithoutRoutesLetsItsClientsGo", WantMessage: "a publisher to store again"}},
	},
	{
		"no-routes-asks-peers", "without a quorum, the nodes close clients that cannot connect anywhere",
		[]Edit{{cutoffDir + "/watch.go", " && cfg.PeersAreServing(ctx)", ""}},
		[]Test{{Dir: "test/accounts", Name: "TestNodeInDoubtKeepsItsClients/no_quorum", WantMessage: "the client of n3"}},
	},
	{
		"no-routes-not-congestion", "a full link makes a node close its clients",
		[]Edit{{cutoffDir + "/watch.go", " && hasNoRoute(ctx, cfg.Monitor)", ""}},
		[]Test{{Dir: "test/accounts", Name: "TestNodeInDoubtKeepsItsClients/congestion", WantMessage: "the client of n3"}},
	},
}
