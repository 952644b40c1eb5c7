package controls

const (
	leavesDir     = "test/leaves"
	rolloutLeaves = "cli/unibusctl/internal/ops/rollout/leaves.go"
)

// leafControls has the controls for leaf nodes.
var leafControls = []Control{
	{
		"leaf-gone", "a kick right after the login is taken as confirmed, and the link stays",
		[]Edit{{"internal/natsd/sys/leaf_links.go", "outcome != Gone || l.IsGone(ctx, nc)", "true"}},
		[]Test{{Dir: leavesDir, Name: "TestKickOfANewLink", WantMessage: "a link remains"}},
	},
	{
		"leaf-reload", "share remove reports success, and a site goes on receiving",
		[]Edit{{rolloutLeaves, "if len(links.MustReconnect) == 0 {", "if len(links.MustReconnect) >= 0 {"}},
		[]Test{{Dir: leavesDir, Name: "TestCommandsEndLinks", WantMessage: "a link remains after share remove"}},
	},
	{
		"leaf-reload-by-hand", "after a reload by hand, a site keeps an ended share",
		[]Edit{{"services/membership/internal/accounts/leafguard/reloads.go", "len(toClose.MustReconnect) > 0 ||", ""}},
		[]Test{{Dir: leavesDir, Name: "TestReloadByHandEndsLinks", WantMessage: "a link remains"}},
	},
	{
		"leaf-own-keys", "the key of the system account logs in as a leaf node",
		[]Edit{{"cli/unibusctl/internal/ops/nodeconf/templates/nats/conf.d/accounts.conf", "SYS {\n{{- template \"noLeaves\" .}}", "SYS {"}},
		[]Test{{Dir: leavesDir, Name: "TestLeafAccess/the_cluster's_keys", WantMessage: "sys.nk is admitted"}},
	},
	{
		"leaf-listener", "a node serves although its leaf listener has a password of its own",
		[]Edit{{"services/membership/internal/node/health/listeners.go", "bypassesAuth: err != nil", "bypassesAuth: false"}},
		[]Test{{Dir: leavesDir, Name: "TestLeafListenerWithItsOwnLogins", WantMessage: "n1 to leave service"}},
	},
	{
		"leaf-token", "any program's token makes a leaf node",
		[]Edit{{"services/authcallout/internal/callout/leaves.go", "case isLeaf && !token.Leaf:", "case false:"}},
		[]Test{{Dir: leavesDir, Name: "TestLeafAccess/other_credentials", WantMessage: "a program's token is admitted"}},
	},
	{
		"site-rewritten", "a re-imaged site that has written past its old position skips messages without a warning",
		[]Edit{{appwatchDir + "/site_check.go", "if !hasGoneBack && !site.Since.Equal(last.LinkStart) {", "if false {"}},
		[]Test{{Dir: appwatchDir, Name: "TestRewoundSiteIsFoundAfterARollingRestart", WantMessage: "passed its old position"}},
	},
	{
		"site-lead", "one site's implausible answer uses up the sequence numbers of a restored stream",
		[]Edit{{"cli/unibusctl/internal/data/backup/account_sites.go", "case position-restored.LastSeq > maxSiteLead:", "case false:"}},
		[]Test{{Dir: leavesDir, Name: "TestRestoreWithSites", WantMessage: `the restore doesn't say "at site liar`}},
	},
	{
		"client-ca-pause", "a CA rotation replaces the nodes' certificates before clients and sites trust the new CA",
		[]Edit{{"cli/unibusctl/internal/cmd/keycmd/pki_rotate.go", "firstStage == pki.StageTrust && !areClientsReady", "false"}},
		[]Test{{Dir: leavesDir, Name: "TestSiteOutlastsMaintenance", WantMessage: "want exit 3"}},
	},
}
