package controls

// scriptControls has the controls for commands that run in scripts and CI jobs.
var scriptControls = []Control{
	{
		"apply-secret-in-log", "apply prints a new invite into a CI log",
		[]Edit{{"cli/unibusctl/internal/access/accessapply/secrets.go", "if i < 0 || isWatchedByPerson ||", "if true || i < 0 || isWatchedByPerson ||"}},
		[]Test{{Dir: "cli/unibusctl", Name: "TestApplyPrintsNoSecretIntoALog"}},
	},
	{
		"saved-hook-secret", "hook create prints the secret that it was told to save",
		[]Edit{{"cli/unibusctl/internal/cmd/roomcmd/hook.go", "err = saveSecret(a, created, files)", "err = errors.Join(saveSecret(a, created, files), printSecret(a, created))"}},
		[]Test{{Dir: "cli/unibusctl", Name: "TestSavedHookSecretIsNotPrinted"}},
	},
	{
		"existing-room-kind", "--if-not-exists accepts a plain room in place of a durable one",
		[]Edit{{"cli/unibusctl/internal/cmd/roomcmd/room_exists.go", "if describeKind(existing) != describeKind(wanted) {", "if false {"}},
		[]Test{{Dir: "cli/unibusctl/internal/cmd/roomcmd", Name: "TestRoomDifferences"}},
	},
}
