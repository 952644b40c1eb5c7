package controls

const (
	ctlDir      = "cli/unibusctl"
	accountsDir = "test/accounts"
)

// appServerControls has the controls for application accounts in the servers' configuration and in operations.
var appServerControls = []Control{
	{
		"replace-living-node", "a node is forgotten while it has connections",
		[]Edit{{"cli/unibusctl/internal/ops/rollout/join_plan.go", `case j.signOfLife != "":`, "case false:"}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/rollout", Name: "TestWhoMayJoin", WantMessage: "a living node"}},
	},
	{
		"git-allow-list", "Git takes a secret that the operator has put into the cluster directory",
		[]Edit{{"cli/unibusctl/internal/gitguard/ignore.go", "return err == nil && !slices", "return err != nil && !slices"}},
		[]Test{{Dir: "cli/unibusctl/internal/gitguard", Name: "TestWhatGitTakes", WantMessage: "Git takes"}},
	},
	{
		"replace-last-copies", "a script gives up the only copy of a stream",
		[]Edit{{"cli/unibusctl/internal/ops/rollout/join_plan.go", `len(j.lostCopies) > 0 && !j.mayLoseData`, "false"}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/rollout", Name: "TestWhoMayJoin", WantMessage: "last copies"}},
	},
	{
		"join-beside-unhealthy", "an empty node starts beside a single one with data",
		[]Edit{{"cli/unibusctl/internal/ops/rollout/join_plan.go", `case n.DownReason != "":`, "case false:"}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/rollout", Name: "TestNodeJoinsOnlyBesideServingOnes", WantMessage: "unhealthy"}},
	},
	{
		"start-two-empty", "two empty nodes start beside the one with data, and outvote it",
		[]Edit{{"cli/unibusctl/internal/ops/remote/empty_start.go", "isProtected && states[i].HasOwnRoute", "true"}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/deploy", Name: "TestStartRejectsTwoEmptyNodesBesideASurvivor", WantMessage: "want a rejection: true"}},
	},
	{
		"own-route", "two nodes that boot with empty disks outvote the one with data",
		[]Edit{{ctlDir + "/internal/ops/nodeconf/own_route.go", "return level >= stream.Level13 || ", "return false && "}},
		[]Test{{Dir: ctlDir + "/internal/ops/nodeconf", Name: "TestOwnRouteIsRenderedOnceTheClusterHasFormed", WantMessage: "a node has data"}},
	},
	{
		"verify-source", "a repair trusts a source whose corruption the background check hasn't reached",
		[]Edit{{"services/membership/internal/guard/storecheck/verify.go", "return b.Read.Before(since) && ", "return false && "}},
		[]Test{{Dir: "services/membership/internal/guard/storecheck", Name: "TestVerifyFindsSilentCorruption", WantMessage: "is corrupt: true"}},
	},
	{
		"resync-unverified", "an automatic resync doesn't wait until its sources are verified",
		[]Edit{{nodeRepair + "/resync_sources.go", "return p.IsTrusted && ", "return false && "}},
		[]Test{{Dir: nodeRepair, Name: "TestResyncWaitsForVerifiedSources", WantMessage: "one is still reading"}},
	},
	{
		"replace-two-losses", "a replacement of two nodes reports success although a stream came back empty",
		[]Edit{{"cli/unibusctl/internal/ops/survivor/streams.go", "case current.LastSeq < p.LastSeq:", "case false:"}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/survivor", Name: "TestFindLosses", WantMessage: "ends at message 0"}},
	},
	{
		"join-agreed-programs", "one node chooses what a new node runs",
		[]Edit{{"cli/unibusctl/internal/ops/deploy/join.go", `return !slices.Contains(filesByNode[name], f)`, "return false"}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/deploy", Name: "TestNewNodeGetsOnlyAgreedPrograms", WantMessage: "has added a file"}},
	},
	{
		"local-refused-config", "local up stops all three servers for a configuration with which none can start",
		[]Edit{{"cli/unibusctl/internal/ops/local/server_conf.go", "SkipsServer: !hasServer,", "SkipsServer: hasServer,"}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/local", Name: "TestRefusedConfigurationStopsNoServer"}},
	},
	{
		"app-store-check", "a stream of an account takes the place of ours in the store check",
		[]Edit{{"services/membership/internal/guard/storecheck/store.go", `id := streamID(meta.Metadata.Account, meta.Metadata.Stream)`, "id := meta.Metadata.Stream"}},
		[]Test{{Dir: "services/membership/internal/guard/storecheck", Name: "TestAccountStreamDoesNotReplaceOurs"}},
	},
	{
		"app-replicas", "a stream with one replica marks all nodes as damaged",
		[]Edit{
			{"internal/natsd/sys/jsz.go", "_, isApp := bus.AppAccountOf(a.Name); isApp {", "_, isApp := bus.AppAccountOf(a.Name); isApp && false {"},
			{"internal/natsd/sys/jsz.go", "JszRequest{Account: UserAccount, ", "JszRequest{"},
			{"internal/natsd/sys/jsz.go", "j.Accounts = append(j.Accounts, control.Accounts...)", "_ = control"},
		},
		[]Test{
			{Dir: "internal/natsd/sys", Name: "TestAppAccountsAreKeptApart"},
			{Dir: accountsDir, Name: "TestForeignStreamsDisturbNothing/healthy", WantMessage: "is disturbed"},
		},
	},
	{
		"app-faults", "a broken stream of an account stops every rollout",
		[]Edit{{"internal/natsd/sys/health.go", " || e.isOfApp() {", " {"}},
		[]Test{{Dir: "internal/natsd/sys", Name: "TestAppAccountsAreKeptApart"}},
	},
	{
		"app-removal", "an account is removed with its streams, which nobody can then read or delete",
		[]Edit{{ctlDir + "/internal/ops/remote/stored_streams.go", "if len(orphaned) == 0 {", "if len(orphaned) >= 0 {"}},
		[]Test{
			{Dir: ctlDir + "/internal/ops/deploy", Name: "TestStageKeepsAccountsWithStreams"},
			{Dir: ctlDir + "/internal/ops/deploy", Name: "TestRollbackKeepsAccountsWithStreams"},
			{Dir: ctlDir + "/internal/ops/lint", Name: "TestRemovedAccounts"},
			{Dir: ctlDir + "/internal/ops/local/apply", Name: "TestUpKeepsAccountsWithStreams"},
			{Dir: accountsDir, Name: "TestRolloutOfAccounts", WantMessage: "cannot be removed"},
		},
	},
	{
		"app-last-copy", "a refill destroys the only copy of a stream",
		[]Edit{{ctlDir + "/internal/ops/resync/refill_losses.go", "case r.DiscardsLastCopies:", "case true:"}},
		[]Test{{Dir: accountsDir, Name: "TestRefillKeepsLastCopies", WantMessage: "which a refill would destroy"}},
	},
	{
		"app-whole-limit", "streams with one replica fill a node, which then cannot store a revoke",
		[]Edit{{ctlDir + "/internal/ops/lint/rules.go", "bytesPerNode += limitBytes\n\t\t\t\treportPos = limit.pos", "bytesPerNode += limitBytes / stream.Replicas\n\t\t\t\treportPos = limit.pos"}},
		[]Test{{Dir: ctlDir + "/internal/ops/lint", Name: "TestAppAccountRules"}},
	},
	{
		"app-grant-declared", "a grant names an account that a server lacks",
		[]Edit{{"internal/control/admin/app_accounts.go", "return checkServersHave(account, servers)", "_ = servers\n\treturn nil"}},
		[]Test{{Dir: accountsDir, Name: "TestAddingAnAccountDisconnectsNobody", WantMessage: "there is no account shop"}},
	},
	{
		"secret-in-pod", "a key that its group can read is accepted outside of a Kubernetes volume",
		[]Edit{{"bus/wire/userfile/secret.go", "(ownedByOtherUser(info) || isKubernetesVolume(path, info))", "true"}},
		[]Test{{Dir: "bus/wire/userfile", Name: "TestReadSecretInPodOfItsOwner"}},
	},
	{
		"app-headroom", "the alert is silent about full streams that have no space for another message",
		[]Edit{{"bus/app_account_reservations.go", "left := limit - r.Reserved - AppHeadroom", "left := limit - r.Reserved"}},
		[]Test{{Dir: "bus", Name: "TestAppReservationJudgesHeadroom"}},
	},
}
