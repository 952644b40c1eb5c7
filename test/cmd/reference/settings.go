package main

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

const (
	unibusctl   = "unibusctl"
	membership  = "unibus-membership"
	authcallout = "unibus-authcallout"
)

var (
	variablesPattern = regexp.MustCompile(` \(\$([A-Z_]+)((?:, \$[A-Z_]+)*)\)`)
	defaultPattern   = regexp.MustCompile(` \(default "?([^")]*)"?\)`)
)

// renderSettings lists every environment variable that sets a flag. help contains the output of -help for each service.
func renderSettings(help map[string]string, manual []*entry) string {
	settings := map[string][]item{}
	for _, service := range []string{membership, authcallout} {
		for _, text := range strings.Split(help[service], "\n  -")[1:] {
			name, usage, _ := strings.Cut(text, "\n")
			settings[service] = addSetting(settings[service], "-"+strings.Fields(name)[0], strings.Join(strings.Fields(usage), " "))
		}
	}
	for _, e := range manual {
		for _, flag := range e.items {
			settings[unibusctl] = addSetting(settings[unibusctl], flag.name, flag.text)
		}
	}
	return renderByService(settings) + "\n## unibusctl\n" + renderItems(sortItems(settings[unibusctl]))
}

// addSetting adds the flag's environment variable to the list, unless the flag has none or it is already listed.
func addSetting(settings []item, flag, usage string) []item {
	variables := variablesPattern.FindStringSubmatch(usage)
	if variables == nil {
		return settings
	}
	text := strings.TrimSuffix(defaultPattern.ReplaceAllString(strings.Replace(usage, variables[0], "", 1), ""), ".")
	setting := item{variables[1], fmt.Sprintf("%s. Flag: %s.", text, strings.Fields(flag)[0])}
	if d := defaultPattern.FindStringSubmatch(usage); d != nil {
		setting.name += "=" + d[1]
	}
	if slices.ContainsFunc(settings, func(s item) bool { return s.name == setting.name }) {
		return settings
	}
	for _, fallback := range strings.Split(variables[2], ", $")[1:] {
		settings = append(settings, item{fallback, "used if " + variables[1] + " is not set."})
	}
	return append(settings, setting)
}

// renderByService lists the items that both services have in common, followed by the remaining items of each service.
func renderByService(items map[string][]item) string {
	isShared := func(it item) bool {
		return slices.Contains(items[membership], it) && slices.Contains(items[authcallout], it)
	}
	shared := slices.DeleteFunc(sortItems(items[membership]), func(it item) bool { return !isShared(it) })
	page := "\n## Both services\n" + renderItems(shared)
	for _, service := range []string{membership, authcallout} {
		page += "\n## " + service + "\n" + renderItems(slices.DeleteFunc(sortItems(items[service]), isShared))
	}
	return page
}

func sortItems(items []item) []item {
	return slices.SortedFunc(slices.Values(items), func(a, b item) int { return cmp.Compare(a.name, b.name) })
}
