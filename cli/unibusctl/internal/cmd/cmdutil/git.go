package cmdutil

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/gitguard"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

// keyDirectoryFlags name directories in which a command may read or write keys.
var keyDirectoryFlags = []string{"dir", "out", "pki", "secrets"}

// secretFlagPattern matches the flags whose files are secret, in a form that no program can recognize.
var secretFlagPattern = regexp.MustCompile(`(secret|passphrase|password|token|recovery)(-file)?$`)

// InstallGitWarnings makes each command end by naming the secrets among its files that Git has or would take. That goes by the
// flags and settings, so that no command has to remember it.
func InstallGitWarnings(a *App, commands []*cli.Command) {
	for _, command := range commands {
		InstallGitWarnings(a, command.Subcommands)
		run := command.Action
		command.Action = func(c *cli.Context) error {
			defer warnOfSecretsInGit(a, c)
			return run(c)
		}
	}
}

func warnOfSecretsInGit(a *App, c *cli.Context) {
	exposed, err := gitguard.FindExposed(context.WithoutCancel(c.Context), a.pathsOf(c))
	if err != nil {
		a.Warn(fmt.Errorf("cannot check whether Git ignores the secrets in %w", err))
	}
	if files := exposed.Tracked; len(files) > 0 {
		a.WarnAlways("Git is tracking the secret in %s. Untrack it and add it to .gitignore. If it was pushed, replace the secret", nameFiles(files))
	}
	if files := exposed.Unignored; len(files) > 0 {
		a.WarnAlways("Git doesn't ignore the secret in %s, so it could be committed. Add it to .gitignore, or move it out of the repository",
			nameFiles(files))
	}
}

func (a *App) pathsOf(c *cli.Context) (paths []gitguard.Path) {
	add := func(isSecret bool, names ...string) {
		for _, name := range names {
			if p := (gitguard.Path{Name: name, IsSecret: isSecret}); !slices.Contains(paths, p) {
				paths = append(paths, p)
			}
		}
	}
	add(false, a.Settings.Identity, a.Settings.OpsSeed)
	if a.Cluster != nil {
		add(false, a.Cluster.Secrets, a.Cluster.PKI, filepath.Join(filepath.Dir(a.Cluster.Inventory), "recovery.age"))
	}
	if strings.Contains(c.Command.ArgsUsage, "FILE") {
		add(false, c.Args().Slice()...)
	}
	for _, flag := range c.Command.Flags {
		name := flag.Names()[0]
		isClusterDirectory := name == "dir" && a.Cluster != nil // the rest of it is the operator's
		switch f := flag.(type) {
		case *cli.StringFlag:
			if namesPath := f.TakesFile || slices.Contains(keyDirectoryFlags, name); namesPath && !isClusterDirectory {
				add(secretFlagPattern.MatchString(name), c.String(name))
			}
		case *cli.StringSliceFlag:
			if f.TakesFile {
				add(secretFlagPattern.MatchString(name), c.StringSlice(name)...)
			}
		}
	}
	return paths
}

func nameFiles(files []string) string {
	here, _ := os.Getwd() // without it the paths stay absolute
	var names []string
	for _, file := range files {
		if name, err := filepath.Rel(here, file); err == nil && filepath.IsLocal(name) {
			file = name
		}
		names = append(names, file)
	}
	return nodes.NameFirst(names, len(names))
}
