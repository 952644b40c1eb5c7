package cmdutil

import (
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/internal/setting"
)

// This file keeps commands from seeing a secret that was given by mistake as a path, name or address. They would print
// it, name a file or a room after it, or send it to a name server. The console also removes secrets from everything
// that goes to stderr.

// These flags and arguments may contain a secret, because they hold content, commands or webhook URLs.
var (
	flagsForSecrets     = []string{"data", "description", "exec", "grep", "header", "ping", "why"}
	argumentsForSecrets = []string{"TEXT", "INVITE", "PATH", "ALERT"}
)

const secretAdvice = "give the name of a file with the key, or - for stdin"

// rejectMisplacedSecrets returns an error if a secret, such as a key or token, appears in a flag or argument that isn't
// meant to hold one.
func rejectMisplacedSecrets(c *cli.Context) error {
	for _, f := range c.Command.Flags {
		name := f.Names()[0]
		values := append(c.StringSlice(name), c.String(name)) // a flag is either a list or a single string, so ask for both
		if slices.Contains(flagsForSecrets, name) || !slices.ContainsFunc(values, bus.ContainsSecret) {
			continue
		}

		source := "--" + name
		if documented, ok := f.(cli.DocGenerationFlag); ok && len(documented.GetEnvVars()) > 0 {
			source += " or " + documented.GetEnvVars()[0]
		}
		if slices.ContainsFunc(values, bus.ContainsCredential) { // a machine user's credential, which gets its own advice
			return misplacedCredentialError(source)
		}
		stringFlag, ok := f.(*cli.StringFlag)

		// Suggest passing a file only if the flag names an input file.
		return misplacedSecretError(source, ok && stringFlag.TakesFile && name != "out")
	}

	// Check the positional arguments. ArgsUsage has their names, and the last name covers any further arguments.
	usage := strings.Fields(c.Command.ArgsUsage)
	for i, value := range c.Args().Slice() {
		if len(usage) == 0 || !bus.ContainsSecret(value) {
			continue
		}
		name := strings.Trim(usage[min(i, len(usage)-1)], "[].|-") // strip the syntax from a name such as "[FILE...]"
		if !slices.Contains(argumentsForSecrets, name) {
			return misplacedSecretError(name, name == "FILE")
		}
	}
	return nil
}

func misplacedSecretError(source string, takesFile bool) error {
	if takesFile {
		return clierr.Usagef("%s has a secret in place of a file path: %s", source, secretAdvice)
	}
	return clierr.Usagef("%s has a secret in it, such as a key or token. Remove the secret, because it could be logged or shown to others", source)
}

func misplacedCredentialError(source string) error {
	return &clierr.UsageError{Problem: source + " has a secret: a credential, which belongs in " + client.CredentialVariable, Next: "unibusctl help ci"}
}

// hideSecretVariables makes a.Getenv redact secrets that were put into the wrong environment variables, and warns about
// each such variable. A warning is enough, because a script may set a variable that its commands don't use. Only a
// credential in the wrong variable is an error.
func hideSecretVariables(a *App) (err error) {
	getenv := a.Env // not a.Getenv, which would call the replacement below
	redacted := map[string]string{}
	for _, name := range append(setting.Names(dialog.Program), "NATS_URL", "NATS_CA", "NATS_TIMEOUT") {
		switch value := getenv(name); {
		case bus.ContainsCredential(value) && name != client.CredentialVariable:
			redacted[name] = ""
			err = misplacedCredentialError(name)
		case bus.ContainsCredential(value), name == InviteVariable, !bus.ContainsSecret(value): // the right place for the secret, or no secret at all
		case name == client.CredentialVariable:
			redacted[name] = bus.RedactSecrets(value)
			a.Infof("WARNING: %s has a secret in it that isn't a credential (it may be a key, invite or token). Set this variable to the "+
				"output of unibusctl credential create", name)
		default:
			redacted[name] = bus.RedactSecrets(value)
			a.Infof("WARNING: %s has a secret as its value, but this variable must not contain secrets: %s. For a key in a variable, see: "+
				"unibusctl help ci", name, secretAdvice)
		}
	}

	a.Env = func(name string) string {
		if value, ok := redacted[name]; ok {
			return value
		}
		return getenv(name)
	}
	return err
}

// InviteVariable names the environment variable with the token of an invite. `join` reads it on hosts that start
// unattended, such as with cloud-init.
const InviteVariable = "UNIBUS_INVITE"
