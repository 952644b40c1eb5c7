package main

import (
	"bytes"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"unibus.internal/test/tier"
)

// declaration is a test function, and what its first statement says about it.
type declaration struct {
	dir     string // of its package, from the root of the repository
	name    string
	tier    string // "" if it declares none
	options []tier.Option
}

func (d declaration) has(o tier.Option) bool { return slices.Contains(d.options, o) }

// findTests returns the tests of the repository that belong to a job. It compiles nothing.
func findTests(root string) ([]declaration, error) {
	var all []declaration
	err := fs.WalkDir(os.DirFS(root), ".", func(dir string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.IsDir() || dir == "." {
			return err
		}
		if strings.HasPrefix(entry.Name(), ".") || slices.Contains([]string{"bin", "testdata", "node_modules"}, entry.Name()) {
			return fs.SkipDir
		}
		found, err := scanPackage(root, dir)
		all = append(all, found...)
		return err
	})
	return all, err
}

// scanPackage returns the tests in a directory. Outside the module test they have no tier, and .ci/run shows all that they can
// show, unless one of their files names the variable for the full size or for promised times.
func scanPackage(root, dir string) (tests []declaration, err error) {
	files, err := fs.Glob(os.DirFS(root), dir+"/*_test.go")
	if err != nil {
		return nil, err
	}
	var isLarger, isTimed bool
	for _, file := range files {
		text, err := os.ReadFile(filepath.Join(root, file))
		if err != nil {
			return nil, err
		}
		found, err := scanFile(file, text)
		if err != nil {
			return nil, err
		}
		tests = append(tests, found...)
		isLarger = isLarger || bytes.Contains(text, []byte(fullEnv))
		isTimed = isTimed || bytes.Contains(text, []byte(tier.TimedEnv))
	}
	switch {
	case strings.HasPrefix(dir+"/", "test/"):
	case isTimed:
		for i := range tests {
			tests[i].options = []tier.Option{tier.Timed}
		}
	case !isLarger:
		return nil, nil
	}
	return tests, nil
}

func scanFile(file string, text []byte) ([]declaration, error) {
	positions := token.NewFileSet()
	source, err := parser.ParseFile(positions, file, text, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	var found []declaration
	var faults []error
	read := map[ast.Node]bool{}
	for _, decl := range source.Decls {
		fn, ok := decl.(*ast.FuncDecl)
		if !ok || !isTest(fn) {
			continue
		}
		d := declaration{dir: path.Dir(file), name: fn.Name.Name}
		if call := firstCall(fn); tierOf(call) != "" {
			read[call] = true
			d.tier = tierOf(call)
			if err := d.readOptions(call.Args[1:]); err != nil {
				faults = append(faults, fmt.Errorf("%s: %w", positions.Position(call.Pos()), err))
			}
		}
		found = append(found, d)
	}
	// Refuse a declaration that is not the test's first statement. The test would obey it, the runner would not see it,
	// and no target would run the test.
	ast.Inspect(source, func(n ast.Node) bool {
		if call, ok := n.(*ast.CallExpr); ok && tierOf(call) != "" && !read[call] {
			faults = append(faults, fmt.Errorf("%s: a tier must be the first statement of a test function", positions.Position(n.Pos())))
		}
		return true
	})
	return found, errors.Join(faults...)
}

func isTest(fn *ast.FuncDecl) bool {
	return fn.Recv == nil && strings.HasPrefix(fn.Name.Name, "Test") && fn.Name.Name != "TestMain"
}

// firstCall returns the first statement of a function if that is a call, or else nil.
func firstCall(fn *ast.FuncDecl) *ast.CallExpr {
	if len(fn.Body.List) == 0 {
		return nil
	}
	statement, ok := fn.Body.List[0].(*ast.ExprStmt)
	if !ok {
		return nil
	}
	call, _ := statement.X.(*ast.CallExpr)
	return call
}

// tierOf returns the tier that a call declares, or "".
func tierOf(call *ast.CallExpr) string {
	if call == nil || len(call.Args) == 0 {
		return ""
	}
	if name := strings.ToLower(nameInPackageTier(call.Fun)); slices.Contains(tier.Names, name) {
		return name
	}
	return ""
}

// nameInPackageTier returns X for the expression tier.X, and "" for any other.
func nameInPackageTier(e ast.Expr) string {
	selector, ok := e.(*ast.SelectorExpr)
	if !ok {
		return ""
	}
	if pkg, ok := selector.X.(*ast.Ident); !ok || pkg.Name != "tier" {
		return ""
	}
	return selector.Sel.Name
}

func (d *declaration) readOptions(args []ast.Expr) error {
	for _, arg := range args {
		name := nameInPackageTier(arg)
		if name == "" {
			return errors.New("an option must be a constant of package tier")
		}
		d.options = append(d.options, tier.Option(name))
	}
	return nil
}
