// Command reference generates the manual's reference pages from text that is already in the code: commands and settings from the
// help of the built binaries, metrics from their declarations, alerts from the rules file, JSON output from the structs that
// json_output.txt names, and the contents page from the site's navigation. Run it with "make reference".
//
// Each page starts with a handwritten introduction. Only the text after the marker line is replaced.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

const marker = "<!-- The rest of this page is generated. Edit its source, then run: make reference -->\n"

func main() {
	root := flag.String("root", "..", "the repository's root directory")
	bin := flag.String("bin", "../bin", "the directory with the built binaries")
	checkOnly := flag.Bool("check", false, "change nothing, and fail if a page is out of date")
	flag.Parse()
	if err := run(context.Background(), *root, *bin, *checkOnly); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(ctx context.Context, root, bin string, checkOnly bool) error {
	help := map[string]string{}
	for program, argument := range map[string]string{unibusctl: "manual", membership: "-help", authcallout: "-help"} {
		cmd := exec.CommandContext(ctx, filepath.Join(bin, program), argument)
		cmd.Env = []string{} // the help would show the caller's variables as defaults
		out, err := cmd.CombinedOutput()
		if err != nil {
			return fmt.Errorf("%s %s: %w\n%s", program, argument, err, out)
		}
		help[program] = string(out)
	}
	tree := os.DirFS(root)
	metrics, metricsErr := renderMetrics(tree)
	alerts, alertsErr := renderAlerts(tree)
	contents, contentsErr := renderContents(tree)
	jsonOutput, jsonErr := renderJSONOutput(tree, jsonOutline)
	if err := errors.Join(metricsErr, alertsErr, contentsErr, jsonErr); err != nil {
		return err
	}
	manual := parseManual(help[unibusctl])
	return errors.Join(
		updatePage(filepath.Join(root, "docs/reference/commands.md"), renderCommands(manual), checkOnly),
		updatePage(filepath.Join(root, "docs/operate/settings.md"), renderSettings(help, manual), checkOnly),
		updatePage(filepath.Join(root, "docs/reference/metrics.md"), metrics+alerts, checkOnly),
		updatePage(filepath.Join(root, "docs/reference/json-output.md"), jsonOutput, checkOnly),
		updatePage(filepath.Join(root, "docs/README.md"), contents, checkOnly),
	)
}

// updatePage replaces the text after the page's marker.
func updatePage(path, generated string, checkOnly bool) error {
	page, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	introduction, current, found := strings.Cut(string(page), marker)
	switch {
	case !found:
		return fmt.Errorf("%s is missing the line %q", path, marker)
	case current == generated:
		return nil
	case checkOnly:
		return fmt.Errorf("%s is out of date: run make reference", path)
	}
	return os.WriteFile(path, []byte(introduction+marker+generated), 0o644)
}

// escape keeps plain text, such as the subject orders.*, from being read as Markdown or HTML.
func escape(text string) string {
	return strings.NewReplacer(`\`, `\\`, "*", `\*`, "<", "&lt;", "`", "\\`").Replace(text)
}
