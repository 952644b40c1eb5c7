package controls

// overloadControls has the controls for thousands of connections, and for servers that are slow.
var overloadControls = []Control{
	{
		"linear-checks", "the replicas of one service stop everybody's logins",
		[]Edit{{calloutDir + "/enforce.go", "current == user.checkedAccess {", "false {"}},
		[]Test{{Dir: calloutDir, Name: "TestWorkDoesNotGrowWithAUsersConnections"}},
	},
	{
		"slow-list", "a slow list closes all logins, which keeps the server slow",
		[]Edit{{calloutDir + "/sweep.go", "(f.isSilent && f.hasForbiddenConn)", "f.isSilent"}},
		[]Test{{Dir: calloutDir, Name: "TestSlowListStopsNoLogins"}},
	},
	{
		"delegated-sweep", "nobody checks the connections of a node whose auth service is down",
		[]Edit{{calloutDir + "/sweep_delegation.go", " && holder.Node == node", ""}},
		[]Test{{Dir: calloutDir, Name: "TestDelegatedSweepIsTakenOver/lease_lost", WantMessage: "n2 was listed 0 times"}},
	},
	{
		"busy-server", "after a gap in the leases, a storm of logins never ends",
		[]Edit{{calloutDir + "/sweep.go", " || e.isOnlyBusy(ctx, e.cfg.Node)", ""}},
		[]Test{{Dir: calloutDir, Name: "TestBusyServerIsJoinedWithoutItsList"}},
	},
	{
		"busy-server-kicks", "a busy server admits users beside a revoked one who is still connected",
		[]Edit{{calloutDir + "/sweep.go", "if !responds || hasForbiddenConn {", "if responds {\nreturn true\n}\nif hasForbiddenConn {"}},
		[]Test{{Dir: calloutDir, Name: "TestBusyServerIsJoinedWithoutItsList"}},
	},
	{
		"newest-first", "an overloaded auth service admits only clients that have left",
		[]Edit{{calloutDir + "/queue.go", "age < backlogAge ||", "true ||"}},
		[]Test{{Dir: calloutDir, Name: "TestOverloadedQueueTakesTheNewestFirst"}},
	},
	{
		"replicas-burst", "the replicas of a service are slowed down like a loop",
		[]Edit{{calloutDir + "/ratelimit.go", "burstPerInstance*extraInstances", "0*extraInstances"}},
		[]Test{{Dir: calloutDir, Name: "TestReplicasAreNoLoop"}},
	},
	{
		"long-admission", "a server that stalls for some seconds refuses valid programs",
		[]Edit{{calloutDir + "/callout.go", "max(shortTTL, leaseLeft-maxClockSkew)", "shortTTL"}},
		[]Test{{Dir: "test/access", Name: "TestStalledServerRefusesNoValidLogin", WantMessage: "failed after a short stall"}},
	},
}
