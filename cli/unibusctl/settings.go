package main

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/nodes"
	"unibus.internal/cli/unibusctl/term"
)

// settings are the values of the global flags. The first source that has a value wins:
// flag, profile named by --profile, UNIBUS_ variable, selected profile, variable of
// the nats CLI, default.
type settings struct {
	direct   bool
	natsURL  string // comma list
	apiURL   string // comma list
	ca       string // file; empty: the system's roots
	identity string // file with one seed line SU...
	trust    string // file with the keys that the identity trusts; empty: next to the identity
	opsSeed  string // file with the seed of the ops nkey, for direct

	profile client.Profile // empty: none is selected
	origins []origin
}

// origin says where the value of one setting came from.
type origin struct {
	Name  string `json:"name"`
	Value string `json:"value"`
	From  string `json:"from"` // "flag --x", "env X", "profile X" or "default"
}

// global describes one global flag. Its name, variables and default are defined
// nowhere else. A secret is in a file, and the setting is the path of that file.
type global struct {
	name, alias string
	env         []string
	value       string
	usage       string
	kept        *string // the value in a profile; nil: profiles do not have this setting
	to          *string // for values; nil: parse has it
	parse       func(string) error
	on          *bool // for switches
}

func globals(a *app) []global {
	p := a.set.profile
	natsURLs, apiURLs := strings.Join(p.NATSURLs, ","), strings.Join(p.APIURLs, ",")
	return []global{
		{name: "profile", env: []string{"UNIBUS_PROFILE"}, usage: "`NAME` or directory of a profile, with your key and the addresses of a cluster", kept: &p.Name},
		{name: "json", alias: "j", usage: "print data as JSON (also -o json)", on: &a.JSON},
		{name: "quiet", usage: "print only errors on stderr", on: &a.Quiet},
		{name: "yes", alias: "y", usage: "do not ask for confirmation", on: &a.Yes},
		{name: "no-input", usage: "never ask for confirmation: fail instead", on: &a.NoInput},
		{name: "direct", usage: "bypass the API: change the control-plane state with the ops seed", on: &a.set.direct},
		{
			name: "color", value: "auto", usage: "`auto|always|never`; NO_COLOR means never",
			parse: func(v string) (err error) { a.Color, err = choice("color", "auto", "always", "never")(v); return err },
		},
		{
			name: "timeout", env: []string{"UNIBUS_TIMEOUT", "NATS_TIMEOUT"}, usage: "give up after `DURATION` (5s, 1m); default: each command's own",
			parse: func(v string) (err error) {
				if v == "" {
					return nil
				}
				if a.Timeout, err = time.ParseDuration(v); err != nil || a.Timeout <= 0 {
					return fmt.Errorf("%q is not a positive duration such as 5s or 1m", v)
				}
				return nil
			},
		},
		{
			name: "nats-url", env: []string{"UNIBUS_NATS_URL", "NATS_URL"}, value: "tls://127.0.0.1:4250", usage: "NATS servers, a comma list of `URLS`",
			kept: &natsURLs, to: &a.set.natsURL,
		},
		{
			name: "api-url", env: []string{"UNIBUS_API_URL"}, value: "https://127.0.0.1:8470", usage: "membership APIs, a comma list of `URLS`",
			kept: &apiURLs, to: &a.set.apiURL,
		},
		{name: "ca", env: []string{"UNIBUS_CA", "NATS_CA"}, usage: "`FILE` with the CA that signs the servers' certificates", kept: &p.CA, to: &a.set.ca},
		{name: "identity", env: []string{"UNIBUS_IDENTITY"}, usage: "`FILE` with your own seed (unibusctl identity new)", kept: &p.Identity, to: &a.set.identity},
		{
			name: "trust", env: []string{"UNIBUS_TRUST"}, usage: "`FILE` with the keys that you trust in encrypted rooms; default: IDENTITY.trust",
			kept: &p.Trust, to: &a.set.trust,
		},
		{name: "ops-seed", env: []string{"UNIBUS_OPS_SEED"}, usage: "`FILE` with the seed of the ops nkey, for --direct", kept: &p.OpsSeed, to: &a.set.opsSeed},
		{
			name: "kv-replicas", value: "3", usage: "`3`, the only number that survives the loss of a node",
			parse: func(v string) error {
				if v != "3" {
					return fmt.Errorf("%q is refused: unibus keeps three replicas of everything", v)
				}
				return nil
			},
		},
	}
}

func globalFlags(a *app) []cli.Flag {
	var flags []cli.Flag
	for _, g := range globals(a) {
		var aliases []string
		if g.alias != "" {
			aliases = []string{g.alias}
		}
		usage := g.usage
		for i, e := range g.env {
			usage += [2]string{" ($", ", $"}[min(i, 1)] + e
		}
		if len(g.env) > 0 {
			usage += ")"
		}
		if g.on != nil {
			flags = append(flags, &cli.BoolFlag{Name: g.name, Aliases: aliases, Usage: usage})
		} else {
			flags = append(flags, &cli.StringFlag{Name: g.name, Aliases: aliases, Usage: usage, Value: g.value, TakesFile: strings.HasPrefix(usage, "`FILE`")})
		}
	}
	return flags
}

// configure takes each setting from its first source. The error about an invalid value
// names that source.
func (a *app) configure(c *cli.Context) error {
	if err := openProfile(a, c.String("profile")); err != nil {
		return err
	}
	for _, g := range globals(a) {
		o := findOrigin(a, c, g)
		if g.on != nil {
			*g.on = c.Bool(g.name)
		}
		if g.to != nil {
			*g.to = o.Value
		}
		if g.parse != nil {
			if err := g.parse(o.Value); err != nil {
				return term.Usagef("%s: %v", o.From, err)
			}
		}
		o.Value = nodes.WithoutUserinfo(o.Value)
		a.set.origins = append(a.set.origins, o)
	}
	if p := a.set.profile; p.Dir != "" {
		warnWritable(a, filepath.Join(p.Dir, "profile.json"), p.CA)
		warnOfEnd(a, p)
	}
	return nil
}

// warnOfEnd tells a person who uses single sign-on when they have to do it
// again. Otherwise the first sign would be a refusal.
func warnOfEnd(a *app, p client.Profile) {
	s, err := client.ReadSignIn(p.SignIn())
	if err != nil || !s.ExpiresSoon(a.Now()) || strings.HasPrefix(a.Command, term.Program+" join") {
		return
	}
	why := ""
	if s.Why != "" {
		why = " (" + s.Why + ")"
	}
	a.Say("WARNING: your access ends at %s%s: run unibusctl join", term.Stamp(&s.Ends), why)
}

// openProfile reads the profile. The commands join, profile and version work without one.
func openProfile(a *app, name string) (err error) {
	a.set.profile, err = client.OpenProfile(a.Getenv, name)
	if words := strings.Fields(a.Command); len(words) > 1 && (words[1] == "join" || words[1] == "profile" || words[1] == "version") {
		return nil
	}
	return err
}

// findOrigin returns the value of a setting and its source. The profile has priority
// over the variables of other programs, which may be set for another cluster. With
// --profile no variable counts: it could send the command to another cluster, or under
// another identity.
func findOrigin(a *app, c *cli.Context, g global) origin {
	if c.IsSet(g.name) {
		return origin{g.name, fmt.Sprint(c.Value(g.name)), "flag --" + g.name}
	}
	kept, env := "", g.env
	if g.kept != nil {
		kept = *g.kept
		if c.String("profile") != "" {
			env = nil
		}
	}
	for _, e := range env {
		if v := strings.TrimRight(a.Getenv(e), "\r\n"); v != "" && (kept == "" || strings.HasPrefix(e, "UNIBUS_")) {
			return origin{g.name, v, "env " + e}
		}
	}
	switch {
	case kept != "" && g.name == "profile":
		return origin{g.name, kept, "unibusctl profile use"}
	case kept != "":
		return origin{g.name, kept, "profile " + a.set.profile.Name}
	case g.on != nil:
		return origin{g.name, "false", "default"}
	}
	return origin{g.name, g.value, "default"}
}

// from returns the source of a setting's value, as in origin.From.
func (a *app) from(name string) string {
	for _, o := range a.set.origins {
		if o.Name == name {
			return o.From
		}
	}
	return ""
}

// reach returns the addresses and files by which commands reach the cluster. It has no
// ops seed without --ops-seed, and never the sys seed.
func (a *app) reach() nodes.Reach {
	r := nodes.Reach{CA: a.set.ca, OpsSeed: a.set.opsSeed, NATS: nodes.SplitURLs(a.set.natsURL), API: nodes.SplitURLs(a.set.apiURL)}
	for i, u := range r.API {
		r.API[i] = strings.TrimRight(u, "/")
	}
	return r
}

// reachSys is reach with the seed of the sys nkey: that of --sys-seed, or else sys.nk next
// to the ops seed.
func reachSys(a *app, seed string) (nodes.Reach, error) {
	r := a.reach()
	if seed == "" && r.OpsSeed == "" {
		return r, &term.UsageError{Problem: "only the sys key may do this: set --sys-seed FILE or UNIBUS_SYS_SEED", Next: "unibusctl env"}
	}
	r.SysSeed = cmp.Or(seed, filepath.Join(filepath.Dir(r.OpsSeed), "sys.nk"))
	return r, nil
}

func sysSeedFlag(to *string) cli.Flag {
	return &cli.StringFlag{Name: "sys-seed", TakesFile: true, EnvVars: []string{"UNIBUS_SYS_SEED"}, Usage: "`FILE` of the sys nkey; default: sys.nk beside the ops seed", Destination: to}
}

func sshConfigFlag(to *nodes.Access) cli.Flag {
	return &cli.StringFlag{Name: "ssh-config", TakesFile: true, Usage: "`FILE` for ssh -F", Destination: &to.SSHConfig}
}

// warnWritable warns of a file that every user of this machine can change. Whoever
// changes the CA or the addresses in a profile can pass for the cluster.
func warnWritable(a *app, files ...string) {
	for _, file := range files {
		if file == "" {
			continue
		}
		if info, err := os.Stat(file); err == nil && info.Mode().Perm()&0o002 != 0 {
			a.Say("WARNING: everybody on this machine can change %s, and so pass for the cluster: %s", file, bus.Command("chmod o-w %s", file))
		}
	}
}

// overruling lists the variables that the stock nats CLI prefers to its contexts
// (natscli v0.5.1, main.go).
var overruling = []string{
	"NATS_URL", "NATS_CA", "NATS_USER", "NATS_PASSWORD", "NATS_TOKEN", "NATS_CREDS", "NATS_NKEY", "NATS_JWT", "NATS_SEED", "NATS_CERT", "NATS_KEY", "NATS_SOCKS_PROXY", "NATS_CONTEXT",
}

// warnOfNATS warns about variables of other programs that the nats CLI prefers to a
// context.
func warnOfNATS(a *app) {
	if set := setAmong(a, overruling); len(set) > 0 {
		a.Say("WARNING: the nats CLI prefers %s to its contexts: unset %s", strings.Join(set, ", "), strings.Join(set, " "))
	}
}

// setAmong returns the names of the variables that are set.
func setAmong(a *app, names []string) (set []string) {
	for _, name := range names {
		if a.Getenv(name) != "" {
			set = append(set, name)
		}
	}
	return set
}

func envCommand(a *app) *cli.Command {
	return &cli.Command{
		Name: "env", Usage: "show each setting and where its value comes from",
		Description: "The first source that has a value wins: flag, UNIBUS_ variable, profile, NATS_ variable, default.\n" +
			"With --profile NAME, variables for addresses and keys are ignored.\n" +
			"Secrets are shown as the files that hold them, never as values.\n\n" +
			"Example:\n  unibusctl env --json",
		Action: func(*cli.Context) error {
			warnOfNATS(a)
			if a.Brief() {
				return showSettings(a, a.set.origins)
			}
			return term.Rows(&a.Console, map[string]any{"settings": a.set.origins}, a.set.origins, table.Row{"setting", "value", "from"}, func(o origin) table.Row {
				return table.Row{o.Name, o.Value, o.From}
			})
		},
	}
}
