// Package style checks the style rules that golangci-lint can't, and that the edits in test/controls still compile. Run it
// with "make check".
package style

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode"
)

// Every Go file of the tree keeps the rules, tests included.
func TestStyle(t *testing.T) {
	c := newChecker()
	files := 0
	for _, dir := range []string{"bus", "cli", "deploy", "internal", "services", "test"} {
		err := filepath.WalkDir(filepath.Join("..", "..", dir), func(path string, entry fs.DirEntry, err error) error {
			switch {
			case err != nil:
				return err
			case entry.Name() == "testdata", entry.Name() == "node_modules":
				return fs.SkipDir
			case filepath.Ext(path) != ".go":
				return nil
			}
			files++
			return c.checkFile(path, nil)
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	if files == 0 {
		t.Fatal("found no Go files")
	}
	for _, finding := range c.findings {
		t.Error(finding)
	}
}

// Each rule reports what breaks it, and nothing else.
func TestStyleRules(t *testing.T) {
	for _, tt := range []struct{ file, source, want string }{
		{"a.go", "var x = a || b && c", "&& inside ||"},
		{"a_test.go", "var x = a && b || c", "&& inside ||"},
		{"a.go", "var x = a || (b && c)", ""},
		{"a.go", "var x = (a || b) && c && d", ""},

		{"a.go", "func (h *RoomSubscription) f() {}", "does not begin"},
		{"a_test.go", "func (x set[T]) f() {}", "does not begin"},
		{"a.go", "func (t HTTPServer) f() {}", "does not begin"},
		{"a.go", "func (r *RoomSubscription) f() {}; func (s RoomSubscription) g() {}", "is called r elsewhere"},
		{"a.go", "func (sub *RoomSubscription) f() {}; func (*RoomSubscription) g() {}; func (_ RoomSubscription) h() {}", ""},
		{"a.go", "func (s HTTPServer) f() {}; func (id RoomID) f() {}; func (p pair[K, V]) f() {}", ""},

		{"a.go", "func f() { a, b, c := 1, 2, 3 }", "assigns 3 values"},
		{"a.go", "func f() { switch { case x: s.a, s.b, s.c = 1, 2, 3 } }", "assigns 3 values"},
		{"a_test.go", "func f() { a, b, c := 1, 2, 3 }", ""},
		{"a.go", "func f() { a, b := 1, 2; a, b, c := g(); a, b, c = b, c, a }", ""},
		{"a.go", "func f() { for i, j, k := 0, 0, 0; ; {} }", ""},
	} {
		c := newChecker()
		if err := c.checkFile(tt.file, "package a; "+tt.source); err != nil {
			t.Fatal(err)
		}
		got := strings.Join(c.findings, "\n")
		if (got == "") != (tt.want == "") || !strings.Contains(got, tt.want) {
			t.Errorf("%s in %s: got %q, want %q", tt.source, tt.file, got, tt.want)
		}
	}
}

type checker struct {
	fset      *token.FileSet
	receivers map[receiverType]string // the first name that was seen
	findings  []string
}

type receiverType struct{ dir, pkg, name string }

func newChecker() *checker {
	return &checker{fset: token.NewFileSet(), receivers: map[receiverType]string{}}
}

func (c *checker) report(node ast.Node, format string, args ...any) {
	c.findings = append(c.findings, fmt.Sprintf("%s: %s", c.fset.Position(node.Pos()), fmt.Sprintf(format, args...)))
}

// checkFile checks source, or the file at path if source is nil.
func (c *checker) checkFile(path string, source any) error {
	file, err := parser.ParseFile(c.fset, path, source, parser.SkipObjectResolution)
	if err != nil {
		return err
	}
	isTest := strings.HasSuffix(path, "_test.go")
	ast.PreorderStack(file, nil, func(node ast.Node, parents []ast.Node) bool {
		switch node := node.(type) {
		case *ast.BinaryExpr:
			outer, isOperand := parents[len(parents)-1].(*ast.BinaryExpr)
			if node.Op == token.LAND && isOperand && outer.Op == token.LOR {
				c.report(node, "&& inside || needs a name or parentheses")
			}
		case *ast.FuncDecl:
			if node.Recv != nil {
				c.checkReceiver(node.Recv.List[0], filepath.Dir(path), file.Name.Name)
			}
		case *ast.AssignStmt:
			_, isLoopClause := parents[len(parents)-1].(*ast.ForStmt)
			if len(node.Rhs) > 2 && !isTest && !isLoopClause && !isExchange(node) {
				c.report(node, "assigns %d values at once: give each its own line", len(node.Rhs))
			}
		}
		return true
	})
	return nil
}

var identifier = regexp.MustCompile(`\w+`)

func (c *checker) checkReceiver(receiver *ast.Field, dir, pkg string) {
	if len(receiver.Names) == 0 || receiver.Names[0].Name == "_" {
		return
	}
	name := receiver.Names[0].Name
	key := receiverType{dir, pkg, identifier.FindString(types.ExprString(receiver.Type))}
	if first, seen := c.receivers[key]; seen {
		if name != first {
			c.report(receiver, "receiver %s of %s is called %s elsewhere", name, key.name, first)
		}
		return
	}
	c.receivers[key] = name
	if !strings.Contains(initials(key.name), name[:1]) {
		c.report(receiver, "receiver %s does not begin like a word of its type %s", name, key.name)
	}
}

// initials returns the first letters of the words in a name, in lower case: ri for RoomID, and hs for HTTPServer.
func initials(name string) string {
	letters := name[:1]
	for i := 1; i < len(name); i++ {
		endsAcronym := i+1 < len(name) && unicode.IsLower(rune(name[i+1]))
		if unicode.IsUpper(rune(name[i])) && (!unicode.IsUpper(rune(name[i-1])) || endsAcronym) {
			letters += name[i : i+1]
		}
	}
	return strings.ToLower(letters)
}

// isExchange reports whether an assignment gives one variable the former value of another, and so must happen at once.
func isExchange(assignment *ast.AssignStmt) bool {
	for _, target := range assignment.Lhs {
		isTarget := func(value ast.Expr) bool { return types.ExprString(value) == types.ExprString(target) }
		if slices.ContainsFunc(assignment.Rhs, isTarget) {
			return true
		}
	}
	return false
}
