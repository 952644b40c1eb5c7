package cmdutil

import (
	"regexp"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/cli/unibusctl/internal/term"
)

// clusterFileFlags are the flags that say where a cluster's files and hosts are.
var clusterFileFlags = []string{"inventory", "secrets", "pki", "local", "ssh-config"}

// commandsWithoutCluster are the commands and command groups that don't act on the cluster of a profile. They work on
// files, or create a profile of their own.
var commandsWithoutCluster = []string{
	"backup key", "cluster init", "completion", "config check", "config init", "identity", "join", "local", "pki init",
	"profile", "proxy", "recovery restore", "recovery use", "version",
}

var (
	// otherPersonPattern matches the words before a command that someone else should run, such as "an admin runs" or
	// "ask an operator to run". That person has their own profiles and files.
	otherPersonPattern = regexp.MustCompile(`(?i)\bask (an?|one of|the) |\b(admin|owner|operator|they) (runs?|can|must|has to|finds|finishes)\b`)
	// repeatPattern matches the words before a command line that is quoted as the operator typed it.
	repeatPattern = regexp.MustCompile(`run (it|the command) again: `)
)

// ClusterFlagsFor returns the flags that make a suggested command act on the same cluster as the current one. before
// follows the program's name, and after follows the command. Each is empty or starts with a space.
func (a *App) ClusterFlagsFor(s term.Suggestion) (before, after string) {
	switch {
	case !actsOnCluster(s.Name), s.Mentions("help"), s.Mentions("profile"):
		return "", ""
	case otherPersonPattern.MatchString(s.Lead), repeatPattern.MatchString(s.Lead):
		return "", ""
	case a.LocalDir != "": // only --dir says which cluster the current command acts on
		return a.localProfileFlag(), ""
	}

	if profile := a.profileFor(s); profile != "" {
		before = bus.Command(" --profile %s", profile)
	}
	for _, flag := range clusterFileFlags {
		if value := a.TypedFlag(flag); value != "" && s.Accepts(flag) && !s.Mentions(flag) {
			after += " --" + flag + " " + bus.ShellQuote(value)
		}
	}
	return before, after
}

// profileFor returns the profile that a suggested command must name, or "" if it reaches the right cluster without one.
func (a *App) profileFor(s term.Suggestion) string {
	if typed := a.TypedFlag("profile"); typed != "" {
		return typed
	}

	// A command that takes --inventory prefers the inventory in the working directory, while other commands use the
	// selected profile. If those are different clusters, suggesting one kind of command from the other would switch
	// clusters.
	if !s.Accepts("inventory") || s.Name == "doctor" { // doctor follows the profile unless it is given an inventory
		return a.inventoryProfile
	}
	selected := a.Settings.Profile
	followsProfile := a.Cluster == nil && a.SettingSource("api-url") == "profile "+selected.Name
	if followsProfile && target.IsInOtherClusterDirectory(selected) {
		return selected.Name
	}
	return ""
}

// localProfileFlag returns the --profile flag for the cluster in a.LocalDir, or "" if commands use that cluster anyway.
// It reads the selected profile again, because `local up` may have just created it.
func (a *App) localProfileFlag() string {
	selected, _ := client.OpenProfile(a.Getenv, "") // an unreadable profile reaches no cluster
	isOtherSelected := selected.Dir != "" && !localfile.IsSameFile(selected.Dir, a.LocalDir)
	isEnvFileSourced := localfile.IsSameFile(a.Getenv("UNIBUS_LOCAL"), a.LocalDir)
	if a.Getenv(client.CredentialVariable) == "" && (!isOtherSelected || isEnvFileSourced) {
		return ""
	}
	return bus.Command(" --profile %s", a.LocalDir)
}

// actsOnCluster reports whether a command, such as "cluster apply", acts on the cluster of a profile.
func actsOnCluster(command string) bool {
	return !slices.ContainsFunc(commandsWithoutCluster, func(name string) bool { return strings.HasPrefix(command+" ", name+" ") })
}
