package controls

// inputs guard against mistakes in what people type, and in how they set up machines.
var inputs = []Control{
	{
		"missing-comma", "a missing comma in an access file lets a host command the fleet",
		[]Edit{{"cli/unibusctl/internal/access/accessfile/topics.go", `likelyMistake(word, len(words)); mistake != "" {`, "likelyMistake(word, len(words)); false {"}},
		[]Test{{Dir: "cli/unibusctl/internal/access/accessplan", Name: "TestTyposAreRefused"}},
	},
	{
		"prune-unfinished-jobs", "a line that is missing from an access file deletes a queue with unfinished jobs",
		[]Edit{{"cli/unibusctl/internal/access/accessplan/queues.go", "if !p.opts.PruneQueues {", "if false {"}},
		[]Test{{Dir: "cli/unibusctl/internal/access/accessplan", Name: "TestPlanQueues"}},
	},
	{
		"prune-invite-with-hosts", "an edit of an access file ends the only invite that can rebuild a fleet's hosts",
		[]Edit{{"cli/unibusctl/internal/access/accessplan/plan_reusable_invites.go", "if !p.opts.PruneInvites {", "if false {"}},
		[]Test{{Dir: "cli/unibusctl/internal/access/accessplan", Name: "TestPlanReusableInvites"}},
	},
	{
		"apply-sign-in-handle", "apply gives a newcomer's rights to whoever has chosen her handle at sign-in",
		[]Edit{{"cli/unibusctl/internal/access/accessplan/plan_users.go", "isSelfChosenName := p.choseNameWithOpenInvite[username] || choseNameAtSignIn", "isSelfChosenName := p.choseNameWithOpenInvite[username]"}},
		[]Test{{Dir: "cli/unibusctl/internal/access/accessplan", Name: "TestPlanOfSSOUsers"}},
	},
	{
		"prune-limit-accounts", "an access file that is cut off takes the only account from every program",
		[]Edit{{"cli/unibusctl/internal/access/accessplan/losses.go", "LosesGrantSoon && p.opts.Prune,", "LosesGrantSoon && false,"}},
		[]Test{{Dir: "cli/unibusctl/internal/access/accessplan", Name: "TestLimitOfLossesCountsAccounts"}},
	},
	{
		"apply-in-part", "apply stops halfway through a file that a temporary admin may not apply in full",
		[]Edit{{"cli/unibusctl/internal/access/accessplan/plan.go", "\tp.checkForbiddenSteps()\n", ""}},
		[]Test{{Dir: "cli/unibusctl/internal/access/accessplan", Name: "TestPlanChecksTheCaller"}},
	},
	{
		"apply-last-comparison", "apply exits with 0 although another run has undone its changes",
		[]Edit{{"cli/unibusctl/internal/access/accessapply/apply.go", "cannotCompare := plan.ResignsCaller ||", "cannotCompare := true ||"}},
		[]Test{{Dir: "cli/unibusctl", Name: "TestApplyComparesOnceMore"}},
	},
	{
		"fleet-token-in-log", "apply prints the token of a reusable invite into the log of a CI job",
		[]Edit{{"cli/unibusctl/internal/access/accessapply/secrets.go", "if a.ShowTokens {", "if true {"}},
		[]Test{{Dir: "cli/unibusctl", Name: "TestApplyPrintsFleetTokenOnlyOnRequest"}},
	},
	{
		"secret-in-message", "an error prints the key that was passed in place of a path",
		[]Edit{{"cli/unibusctl/internal/term/output.go", "bus.RedactSecrets(fmt.Sprintf(format, args...))", "fmt.Sprintf(format, args...)"}},
		[]Test{{Dir: "cli/unibusctl", Name: "TestNoFlagPrintsASecret"}},
	},
	{
		"secret-as-name", "a file or a room is named after a key",
		[]Edit{{"cli/unibusctl/internal/cmd/cmdutil/parsers.go", "err := rejectMisplacedSecrets(c); err != nil {", "err := rejectMisplacedSecrets(c); false {"}},
		[]Test{{Dir: "cli/unibusctl", Name: "TestNoFlagPrintsASecret"}},
	},
	{
		"clone", "a clone joins as its original, and runs the commands that are meant for it",
		[]Edit{{"internal/control/change/enroll_rules.go", `if isRepeat && handle != "" &&`, `if false && handle != "" &&`}},
		[]Test{{Dir: "internal/control/change", Name: "TestCloneDoesNotJoinAsTheOriginal"}},
	},
	{
		"renewed-token", "a reclaim that was begun with a leaked token takes the handle after the renewal",
		[]Edit{{"internal/control/change/enroll.go", "isEnrolledBy(user, invite.ID) && !hasUnfinishedReclaim(state, user)", "isEnrolledBy(user, invite.ID)"}},
		[]Test{{Dir: "internal/control/change", Name: "TestRenewalStopsJoinsWithTheOldToken"}},
	},
}
