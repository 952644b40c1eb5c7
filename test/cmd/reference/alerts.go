package main

import (
	"fmt"
	"io/fs"
	"regexp"
	"strings"
)

var (
	alertFieldPattern = regexp.MustCompile(`(?m)^ +(for|severity|summary|runbook_url): ["']?(.*?)["']?$`)
	optionalPattern   = regexp.MustCompile(`{{ (?:with|if) .*?(?:{{ else }}(.*?))?{{ end }}`)
	valuePattern      = regexp.MustCompile(`{{ (?:or )?\$(?:labels\.)?(\w+).*?}}`)
)

// renderAlerts lists the alert rules with their runbooks.
func renderAlerts(tree fs.FS) (string, error) {
	rules, err := fs.ReadFile(tree, "deploy/monitoring/unibus.rules.yml")
	if err != nil {
		return "", err
	}
	var page strings.Builder
	page.WriteString("\n## Alerts\n\nEach name links to the alert's runbook. Words in capitals stand for values that Prometheus fills in.\n\n")
	for _, rule := range strings.Split(string(rules), "- alert: ")[1:] {
		name, _, _ := strings.Cut(rule, "\n")
		fields := map[string]string{}
		for _, m := range alertFieldPattern.FindAllStringSubmatch(rule, -1) {
			fields[m[1]] = m[2]
		}
		runbook, _, _ := strings.Cut(fields["runbook_url"], "{{")
		if !strings.HasPrefix(runbook, "docs/") || fields["summary"] == "" {
			return "", fmt.Errorf("alert %s needs a one-line summary and a runbook_url that starts with docs/", name)
		}
		when := replaceTemplates(fields["severity"])
		if fields["for"] != "" {
			when += ", after " + fields["for"]
		}
		link := ".." + strings.TrimSuffix(strings.TrimPrefix(runbook, "docs"), "#")
		fmt.Fprintf(&page, "- [%s](%s) (%s): %s\n", name, link, when, escape(replaceTemplates(fields["summary"])))
	}
	return page.String(), nil
}

// replaceTemplates turns a Prometheus template such as {{ $labels.node }} into a placeholder such as NODE.
func replaceTemplates(text string) string {
	return valuePattern.ReplaceAllStringFunc(optionalPattern.ReplaceAllString(text, "$1"), func(action string) string {
		return strings.ToUpper(valuePattern.FindStringSubmatch(action)[1])
	})
}
