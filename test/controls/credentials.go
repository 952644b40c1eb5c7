package controls

// credentialControls has the controls for credentials, which are whole profiles in a variable or a pipe.
var credentialControls = []Control{
	{
		"credential-redacted", "an error prints a credential that stands in the wrong place",
		[]Edit{{"bus/redact.go", "credentialFormat,", ""}},
		[]Test{{Dir: "internal/control/record", Name: "TestRedactSecrets"}},
	},
	{
		"credential-empty", "a job whose secret is withheld acts as the user of the selected profile",
		[]Edit{{"cli/unibusctl/internal/cmd/cmdutil/credential_settings.go", `if name == "" && isCredentialEmpty(a) {`, "if false {"}},
		[]Test{{Dir: "cli/unibusctl", Name: "TestScripts"}},
	},
	{
		"credential-spent-pipe", "the command of --exec takes a message on its stdin for its credential",
		[]Edit{{"cli/unibusctl/internal/cmd/cmdutil/credential_settings.go", "&& isReadOnce(value) {", "&& isReadOnce(value) && false {"}},
		[]Test{{Dir: "cli/unibusctl/internal/cmd/cmdutil", Name: "TestCommandsInheritNoSpentCredential"}},
	},
}
