package cmdutil

import (
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/setting"
	"unibus.internal/cli/unibusctl/internal/term"
)

// This file keeps commands from seeing a secret that was given by mistake as a path, name or address. They would print it,
// name a file or a room after it, or send it to a name server. The console also removes secrets from all that goes to stderr.

// The flags and arguments that may have a secret: content, commands, and addresses of hooks.
var (
	flagsForSecrets     = []string{"data", "description", "exec", "grep", "header", "ping", "why"}
	argumentsForSecrets = []string{"TEXT", "INVITE", "PATH", "ALERT"}
)

const secretAdvice = "give the name of a file with the key, or - for stdin"

// refuseSecrets returns an error if a flag or argument of the command c has a secret and is not meant for one.
func refuseSecrets(c *cli.Context) error {
	for _, f := range c.Command.Flags {
		name := f.Names()[0]
		values := append(c.StringSlice(name), c.String(name))
		if slices.Contains(flagsForSecrets, name) || !slices.ContainsFunc(values, bus.ContainsSecret) {
			continue
		}
		place := "--" + name
		if d, ok := f.(cli.DocGenerationFlag); ok && len(d.GetEnvVars()) > 0 {
			place += " or " + d.GetEnvVars()[0]
		}
		if slices.ContainsFunc(values, bus.ContainsCredential) {
			return misplacedCredentialError(place)
		}
		s, ok := f.(*cli.StringFlag)
		return misplacedSecretError(place, ok && s.TakesFile && name != "out")
	}
	usage := strings.Fields(c.Command.ArgsUsage)
	for i, value := range c.Args().Slice() {
		if len(usage) == 0 || !bus.ContainsSecret(value) {
			continue
		}
		name := strings.Trim(usage[min(i, len(usage)-1)], "[].|-")
		if !slices.Contains(argumentsForSecrets, name) {
			return misplacedSecretError(name, name == "FILE")
		}
	}
	return nil
}

func misplacedSecretError(place string, takesFile bool) error {
	if takesFile {
		return term.Usagef("%s has a secret in place of a file path: %s", place, secretAdvice)
	}
	return term.Usagef("%s has a secret in it, such as a key or token. Remove the secret, because it could be logged or shown to others", place)
}

func misplacedCredentialError(place string) error {
	return &term.UsageError{Problem: place + " has a secret: a credential, which belongs in " + client.CredentialVariable, Next: "unibusctl help ci"}
}

// hideSecretVariables makes a.Getenv return each setting without its secret, and warns about each variable
// that has a secret. That is only a warning, because a script may set a variable that its commands do not
// use. Only a credential in the wrong variable is an error.
func hideSecretVariables(a *App) (err error) {
	getenv := a.Getenv
	hidden := map[string]string{}
	for _, name := range append(setting.Names(term.Program), "NATS_URL", "NATS_CA", "NATS_TIMEOUT") {
		switch value := getenv(name); {
		case bus.ContainsCredential(value) && name != client.CredentialVariable:
			hidden[name] = ""
			err = misplacedCredentialError(name)
		case bus.ContainsCredential(value), name == InviteVariable, !bus.ContainsSecret(value):
		case name == client.CredentialVariable:
			hidden[name] = bus.RedactSecrets(value)
			a.Infof("WARNING: %s has a secret in it that isn't a credential (it may be a key, invite or token). Set this variable to the "+
				"output of unibusctl credential create", name)
		default:
			hidden[name] = bus.RedactSecrets(value)
			a.Infof("WARNING: %s has a secret as its value, but this variable must not contain secrets: %s. For a key in a variable, see: "+
				"unibusctl help ci", name, secretAdvice)
		}
	}
	a.Getenv = func(name string) string {
		if value, ok := hidden[name]; ok {
			return value
		}
		return getenv(name)
	}
	return err
}

// This file has what join needs on a host that starts unattended, as from cloud-init.

// InviteVariable names the environment variable with the token of an invite.
const InviteVariable = "UNIBUS_INVITE"
