package controls

const (
	planDirectory = "cli/unibusctl/internal/data/migrate/plan"
	planRights    = planDirectory + "/rights.go"
)

// migratePlanControls has the controls for the plan of a move from plain NATS.
var migratePlanControls = []Control{
	{
		"conf-hidden-include", "an include escapes the limits on a configuration, although nats-server's parser follows it",
		[]Edit{{ctlDir + "/internal/ops/lint/conf_lexer.go", `l.skipOne("/") // the server drops it`, ""}},
		[]Test{{Dir: ctlDir + "/internal/ops/lint", Name: "TestLexerFindsEveryInclude"}},
	},
	{
		"moved-allow-list", "a user whose only allowed pattern cannot move may do everything",
		[]Edit{{planRights, "if len(old.Allow) > 0 && len(converted.Allow) == 0 {", "if false {"}},
		[]Test{{Dir: planDirectory, Name: "TestPlans"}},
	},
	{
		"moved-import", "an import that no export allows becomes a share",
		[]Edit{{planDirectory + "/shares.go", "case !isExported:", "case !isExported && false:"}},
		[]Test{{Dir: planDirectory, Name: "TestPlans"}},
	},
	{
		"moved-origin", "a mirror that no export allows gets a share of its origin",
		[]Edit{{planDirectory + "/origins.go", "; !isOffered {", "; !isOffered && false {"}},
		[]Test{{Dir: planDirectory, Name: "TestPlanNamesWhatProgramsNotice", WantMessage: "mirror without an export"}},
	},
	{
		"moved-secret", "an error of the parser quotes a part of a password",
		[]Edit{{"cli/unibusctl/internal/ops/lint/foreign_conf.go", `quotedInputPattern.ReplaceAllString(confErr.problem, "")`, "confErr.problem"}},
		[]Test{{Dir: planDirectory, Name: "TestPlans"}},
	},
	{
		"generated-key-namesake", "an entry with generate_key takes over a user who has the same handle",
		[]Edit{{"cli/unibusctl/internal/access/accessplan/plan_users.go", "want.GenerateKey && !accessfile.IsGeneratedKey(current.SignPub)", "false"}},
		[]Test{{Dir: "cli/unibusctl/internal/access/accessplan", Name: "TestGenerateKey"}},
	},
	{
		"moved-account-namesake", "a second installation moves into the account of the first",
		[]Edit{{ctlDir + "/internal/access/accessplan/installations.go", "case len(usersToAdd) > 0:", "case false:"}},
		[]Test{{Dir: ctlDir + "/internal/access/accessplan", Name: "TestInstallationsStayApart", WantMessage: "same account"}},
	},
	{
		"moved-machine-namesake", "the tokens of one installation get the rights of a namesake in another",
		[]Edit{{ctlDir + "/internal/access/accessplan/installations.go", "if len(clashing) == 0 {", "if true {"}},
		[]Test{{Dir: ctlDir + "/internal/access/accessplan", Name: "TestInstallationsStayApart", WantMessage: "same machine"}},
	},
	{
		"moved-user-departed", "a user who is revoked between two plans keeps access",
		[]Edit{{ctlDir + "/internal/access/accessplan/installations.go", "!isInFile && !p.lacksAccess[username]", "!isInFile && false"}},
		[]Test{{Dir: ctlDir + "/internal/access/accessplan", Name: "TestInstallationsStayApart", WantMessage: "suspend device"}},
	},
	{
		"moved-revoked-key", "a revoked creds file works again after the move",
		[]Edit{{planDirectory + "/programs.go", "case p.old.RevokedKeys[user.NKey]:", "case false:"}},
		[]Test{{Dir: planDirectory, Name: "TestRevokedKeysAreNotKept", WantMessage: "by its key"}},
	},
	{
		"moved-revoked-account", "creds files that an account has revoked all together work again after the move",
		[]Edit{{planDirectory + "/programs.go", "case a.old.HasRevokedAll:", "case false:"}},
		[]Test{{Dir: planDirectory, Name: "TestRevokedKeysAreNotKept", WantMessage: "perhaps"}},
	},
}
