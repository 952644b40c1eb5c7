package monitoring

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"unibus.internal/internal/health/condition"
	"unibus.internal/test/cluster"
)

// Every condition code has exactly one row, and every row has an existing alert and an index entry that links to a
// complete runbook.
func TestEveryConditionHasARunbook(t *testing.T) {
	page := cluster.ReadRepositoryFile(t, condition.RunbookPage)
	rules := alertRules(t)
	var codes []string
	for _, row := range condition.All() {
		codes = append(codes, string(row.Code))
		entry := textUnderHeading(page, string(row.Code))
		for _, part := range []string{"Severity: " + string(row.Severity), row.Alert} {
			if !strings.Contains(entry, part) {
				t.Errorf("%s is missing %q", row.Runbook(), part)
			}
		}
		checkLinkedRunbook(t, row, entry)
		if row.Severity != condition.Info && !slices.ContainsFunc(rules, func(r alertRule) bool { return r.name == row.Alert }) {
			t.Errorf("%s: there is no alert %q", row.Code, row.Alert)
		}
	}
	for file, pattern := range map[string]string{
		"internal/health/condition/table.go": `bus\.FaultCode = "(.*)"`,
		condition.RunbookPage:                `(?m)^### (\S+)$`,
	} {
		var found []string
		for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(cluster.ReadRepositoryFile(t, file), -1) {
			found = append(found, m[1])
			if !slices.Contains(codes, m[1]) {
				t.Errorf("%s has the code %s, which has no row in the table", file, m[1])
			}
		}
		slices.Sort(found)
		if count := len(slices.Compact(found)); count != len(codes) {
			t.Errorf("%s has %d different codes, but the table has %d rows", file, count, len(codes))
		}
	}
}

// runbookLinkPattern matches the link in an index entry. Its groups are the runbook's heading and page.
var runbookLinkPattern = regexp.MustCompile(`(?m)^Runbook: \[(.+)\]\((.+\.md)#.+\)`)

// checkLinkedRunbook checks that a row's index entry links to a runbook with a symptom, an impact, steps and a final check.
func checkLinkedRunbook(t *testing.T, row condition.Row, entry string) {
	t.Helper()
	link := runbookLinkPattern.FindStringSubmatch(entry)
	if link == nil {
		t.Errorf("%s links to no runbook", row.Runbook())
		return
	}

	heading, page := link[1], filepath.Join(filepath.Dir(condition.RunbookPage), link[2])
	runbook := textUnderHeading(cluster.ReadRepositoryFile(t, page), heading)
	for _, part := range []string{"**Symptom:**", "**Impact:**", "\n1. ", "**Check:**"} {
		if !strings.Contains(runbook, part) {
			t.Errorf("%s: the runbook %q in %s is missing %q", row.Code, heading, page, part)
		}
	}
}

// textUnderHeading returns the text between a heading of a Markdown page and the next one, or "" if there is no such heading.
func textUnderHeading(page, heading string) string {
	_, text, _ := strings.Cut(page, "# "+heading+"\n")
	text, _, _ = strings.Cut(text, "\n##")
	return text
}

// Every problem that the services or unibusctl create takes its code from the table.
func TestEveryWarningHasACondition(t *testing.T) {
	for _, dir := range []string{"services", "cli"} {
		err := filepath.WalkDir(cluster.RepositoryFile(dir), func(path string, _ fs.DirEntry, err error) error {
			isTest := strings.HasSuffix(path, "_test.go") || filepath.Base(filepath.Dir(path)) == "nodestest"
			if err != nil || isTest || filepath.Ext(path) != ".go" {
				return err
			}
			source, err := os.ReadFile(path)
			for _, place := range findUncodedWarnings(t, path, string(source)) {
				t.Errorf("%s: use a code from internal/health/condition/table.go", place)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}

func TestUncodedWarningsAreFound(t *testing.T) {
	for statement, want := range map[string]int{
		`_ = bus.NodeFault{}`: 0,
		`_ = bus.NodeFault{Code: condition.DiskLow, What: "x"}`:                  0,
		`_ = bus.NodeFault{What: "x"}`:                                           1,
		`_ = []bus.NodeFault{{What: "x"}, {Code: "new", What: "y"}}`:             2,
		`const code bus.FaultCode = "new"`:                                       1,
		`_ = bus.FaultCode("new")`:                                               1,
		`add := func(code bus.FaultCode) {}; add(condition.DiskLow); add("new")`: 1,
	} {
		if got := findUncodedWarnings(t, "p.go", fmt.Sprintf("package p; func f() { %s }", statement)); len(got) != want {
			t.Errorf("%s: found %v, want %d", statement, got, want)
		}
	}
}

// codeTakerPattern matches the name of a function or closure whose first parameter is a condition code.
var codeTakerPattern = regexp.MustCompile(`(\w+)(?: := func)?\(\w+ bus\.FaultCode`)

// findUncodedWarnings returns the places in a Go file that create a bus.NodeFault without a code, or that make up a code.
func findUncodedWarnings(t *testing.T, path, source string) (places []string) {
	t.Helper()
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, path, source, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	takesCode := map[string]bool{"bus.FaultCode": true}
	for _, m := range codeTakerPattern.FindAllStringSubmatch(source, -1) {
		takesCode[m[1]] = true
	}
	reportIf := func(isWrong bool, n ast.Node) {
		if isWrong {
			places = append(places, files.Position(n.Pos()).String())
		}
	}
	for n := range ast.Preorder(file) {
		switch n := n.(type) {
		case *ast.ValueSpec:
			reportIf(isType(n.Type, "bus.FaultCode") && slices.ContainsFunc(n.Values, isLiteral), n)
		case *ast.CallExpr:
			reportIf(takesCode[types.ExprString(n.Fun)] && len(n.Args) > 0 && isLiteral(n.Args[0]), n)
		case *ast.CompositeLit:
			reportIf(isType(n.Type, "bus.NodeFault") && lacksCode(n), n)
			for _, element := range n.Elts {
				inner, isComposite := element.(*ast.CompositeLit)
				reportIf(isComposite && isType(n.Type, "[]bus.NodeFault") && lacksCode(inner), element)
			}
		}
	}
	return places
}

func isType(e ast.Expr, name string) bool { return e != nil && types.ExprString(e) == name }

func isLiteral(e ast.Expr) bool {
	_, ok := e.(*ast.BasicLit)
	return ok
}

func lacksCode(fault *ast.CompositeLit) bool {
	return len(fault.Elts) > 0 && !slices.ContainsFunc(fault.Elts, func(e ast.Expr) bool {
		field, ok := e.(*ast.KeyValueExpr)
		return ok && types.ExprString(field.Key) == "Code" && !isLiteral(field.Value)
	})
}
