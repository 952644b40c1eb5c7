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

// secretFlagPattern matches the flags that name secret files, such as passwords, which can't be recognized by their
// content.
var secretFlagPattern = regexp.MustCompile(`(secret|passphrase|password|token|recovery)(-file)?$`)

// InstallGitWarnings wraps each command, so that it finishes by warning about secret files that Git tracks or doesn't
// ignore. The files are found from the command's flags and settings, so that no command has to request the check.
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

// warnOfSecretsInGit warns, even with --quiet, about secrets in the command's files that Git tracks or doesn't ignore.
func warnOfSecretsInGit(a *App, c *cli.Context) {
	exposed, err := gitguard.FindExposed(context.WithoutCancel(c.Context), a.possibleSecretPaths(c))
	if err != nil {
		a.Warn(fmt.Errorf("cannot check whether Git ignores the secrets in %w", err))
	}

	if files := exposed.Tracked; len(files) > 0 {
		a.WarnAlways("Git is tracking the secret in %s. Untrack it and add it to .gitignore. If it was pushed, replace the secret", formatFileList(files))
	}
	if files := exposed.Unignored; len(files) > 0 {
		a.WarnAlways("Git doesn't ignore the secret in %s, so it could be committed. Add it to .gitignore, or move it out of the repository",
			formatFileList(files))
	}
}

// possibleSecretPaths returns the files and directories of the current command that may contain secrets, so that the
// caller can warn if Git could pick them up.
//
// A path with IsSecret set counts as secret whatever it contains. For any other, the caller looks at each file's name
// and content, and recognizes keys that way.
func (a *App) possibleSecretPaths(c *cli.Context) (paths []gitguard.Path) {
	add := func(isAlwaysSecret bool, names ...string) {
		for _, name := range names {
			if p := (gitguard.Path{Name: name, IsSecret: isAlwaysSecret}); !slices.Contains(paths, p) {
				paths = append(paths, p)
			}
		}
	}

	// The user's and the cluster's key files, and any file arguments. false doesn't mean harmless: it leaves the
	// decision to that inspection.
	add(false /* isAlwaysSecret */, a.Settings.Identity, a.Settings.OpsSeed)
	if a.Cluster != nil {
		add(false, a.Cluster.Secrets, a.Cluster.PKI, filepath.Join(filepath.Dir(a.Cluster.Inventory), "recovery.age"))
	}
	if strings.Contains(c.Command.ArgsUsage, "FILE") {
		add(false, c.Args().Slice()...)
	}

	// The paths in flags. One is always secret if the flag's name says so.
	for _, flag := range c.Command.Flags {
		name := flag.Names()[0]

		// A cluster directory's secrets were added above. Its other files belong to the operator.
		isClusterDirectory := name == "dir" && a.Cluster != nil
		switch f := flag.(type) {
		case *cli.StringFlag:
			if isPath := f.TakesFile || slices.Contains(keyDirectoryFlags, name); isPath && !isClusterDirectory {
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

// formatFileList formats paths as a list for a message. Paths inside the working directory are made relative.
func formatFileList(files []string) string {
	workDir, _ := os.Getwd() // on error, the paths stay absolute
	var names []string
	for _, file := range files {
		if name, err := filepath.Rel(workDir, file); err == nil && filepath.IsLocal(name) {
			file = name
		}
		names = append(names, file)
	}
	return nodes.NameFirst(names, len(names))
}
