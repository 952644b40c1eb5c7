package controls

const (
	planDirectory = "cli/unibusctl/migrate/plan"
	planRights    = planDirectory + "/rights.go"
)

// migratePlanControls has the controls for the plan of a move from plain NATS.
var migratePlanControls = []Control{
	{
		"moved-allow-list", "a user whose only allowed pattern cannot move may do everything",
		[]Edit{{planRights, "if len(old.Allow) > 0 && len(carried.Allow) == 0 {", "if false {"}},
		[]Test{{Dir: planDirectory, Name: "TestPlans"}},
	},
	{
		"moved-import", "an import that no export allows becomes a share",
		[]Edit{{planDirectory + "/shares.go", "case !isOffered:", "case !isOffered && false:"}},
		[]Test{{Dir: planDirectory, Name: "TestPlans"}},
	},
	{
		"moved-secret", "an error of the parser quotes a part of a password",
		[]Edit{{"cli/unibusctl/lint/foreign_conf.go", `quotedInputPattern.ReplaceAllString(wrong.problem, "")`, "wrong.problem"}},
		[]Test{{Dir: planDirectory, Name: "TestPlans"}},
	},
	{
		"generated-key-namesake", "an entry with generate_key takes over a user who has the same handle",
		[]Edit{{"cli/unibusctl/access/plan_users.go", "known && want.GenerateKey && !IsGeneratedKey(have.SignPub)", "false"}},
		[]Test{{Dir: "cli/unibusctl/access", Name: "TestGenerateKey"}},
	},
}
