package controls

const (
	accessFileDir = "cli/unibusctl/internal/access/accessfile"
	accessPlanDir = "cli/unibusctl/internal/access/accessplan"
)

// accessFiles has the controls that keep an admin's access file and an account's apart, and that bound the work of a file.
var accessFiles = []Control{
	{
		"prune-spares-delegated", "an admin's --prune revokes the grants that owners have given",
		[]Edit{{accessPlanDir + "/plan_accounts.go", "isManagedElsewhere := g.Delegated || ", "isManagedElsewhere := "}},
		[]Test{{Dir: accessPlanDir, Name: "TestClusterFileSparesWhatOwnersControl"}},
	},
	{
		"prune-spares-home-invites", "an admin's --prune withdraws the invites of owners",
		[]Edit{{accessPlanDir + "/plan_invites.go", `p.opts.Prune && invite.Home == "" &&`, "p.opts.Prune &&"}},
		[]Test{{Dir: accessPlanDir, Name: "TestClusterFileSparesWhatOwnersControl"}},
	},
	{
		"prune-spares-home-logins", "an admin's --prune revokes the workload logins of a service that was handed over",
		[]Edit{{accessPlanDir + "/plan_workloads.go", `entry.Status != bus.Revoked && p.users[username].Home == ""`, "entry.Status != bus.Revoked"}},
		[]Test{{Dir: accessPlanDir, Name: "TestClusterFileSparesWhatOwnersControl"}},
	},
	{
		"account-file-prune", "an account file's --prune revokes the grants that admins have given",
		[]Edit{{accessPlanDir + "/account_plan.go", "return g.Delegated && g.GrantedBy", "return g.GrantedBy"}},
		[]Test{{Dir: accessPlanDir, Name: "TestAccountFilePrunesOnlyWhatOwnersControl"}},
	},
	{
		"account-file-scope", "an account file can list other accounts, which are then silently ignored",
		[]Edit{{accessFileDir + "/account_file.go", "if name != account {", "if false {"}},
		[]Test{{Dir: accessFileDir, Name: "TestAccountFileRejectsEverythingElse"}},
	},
	{
		"access-file-names", "a file with too many users takes more memory than a CI job has",
		[]Edit{{accessFileDir + "/limits.go", "case s.names > maxNames:", "case false:"}},
		[]Test{{Dir: accessFileDir, Name: "TestOversizedStructuresAreRejected", WantMessage: "many names"}},
	},
}
