package main

import (
	"fmt"
	"strings"
)

// An item is a flag, alias, exit code or setting with its explanation.
type item struct{ name, text string }

// An entry is a section of the man page, or one command within a section.
type entry struct {
	section string
	usage   string   // empty unless the entry is a command
	lines   []string // for a command: its summary, an empty line and its description
	items   []item
}

// parseManual reads the man page that "unibusctl manual" prints.
func parseManual(roff string) []*entry {
	unescape := strings.NewReplacer(`\e`, `\`, `\-`, "-", `\&`, "", `\(dq`, `"`).Replace
	current := &entry{}
	var entries []*entry
	for line := range strings.SplitSeq(strings.TrimSpace(roff), "\n") {
		macro, argument, _ := strings.Cut(line, " ")
		argument = unescape(strings.Trim(argument, `"`))
		switch macro {
		case ".SH":
			current = &entry{section: argument}
			entries = append(entries, current)
		case ".SS":
			current = &entry{section: current.section, usage: argument}
			entries = append(entries, current)
		case ".B":
			current.items = append(current.items, item{name: argument})
		case ".sp":
			current.lines = append(current.lines, "")
		case ".TH", ".TP", ".nf", ".fi":
		default:
			if last := len(current.items) - 1; last >= 0 && current.items[last].text == "" {
				current.items[last].text = unescape(line)
			} else {
				current.lines = append(current.lines, unescape(line))
			}
		}
	}
	return entries
}

func renderCommands(manual []*entry) string {
	headings := map[string]string{
		"GLOBAL FLAGS": "Global flags", "COMMANDS": "Commands", "ALIASES": "Aliases",
		"EXIT STATUS": "Exit codes",
	}
	var page strings.Builder
	for _, e := range manual {
		switch {
		case headings[e.section] == "":
		case e.usage == "":
			fmt.Fprintf(&page, "\n## %s\n%s", headings[e.section], renderItems(e.items))
			for _, line := range e.lines {
				fmt.Fprintf(&page, "\n%s\n", escape(line))
			}
		default:
			name, _, _ := strings.Cut(e.usage, " [flags]")
			fmt.Fprintf(&page, "\n### %s\n\n```text\nUsage: %s\n\n%s\n```\n%s", name, e.usage, strings.Join(e.lines, "\n"), renderItems(e.items))
		}
	}
	return page.String()
}

func renderItems(items []item) string {
	var list strings.Builder
	for i, it := range items {
		if i == 0 {
			list.WriteString("\n")
		}
		fmt.Fprintf(&list, "- `%s`: %s\n", it.name, escape(it.text))
	}
	return list.String()
}
