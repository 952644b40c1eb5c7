package main

import (
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"unibus.internal/test/tier"
)

// declaration is a test function, and what its first statement says about it.
type declaration struct {
	module  string // from the root of the repository
	dir     string // of its package, from the root of the module
	name    string
	tier    string // "" if it declares none
	area    string
	options []tier.Option

	// findTests derives these from all the code that the test reaches.
	isLarger   bool // it does more at full size, or with a tool that only make verify installs
	readsTimed bool
}

func (d declaration) has(o tier.Option) bool { return slices.Contains(d.options, o) }

// scanTests returns all tests of the module test, which is in root. It compiles nothing.
func scanTests(root string) ([]declaration, error) {
	var all []declaration
	var faults []error
	err := filepath.WalkDir(root, func(file string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.Name() == "testdata", entry.Name() == "node_modules":
			return fs.SkipDir
		case !strings.HasSuffix(file, "_test.go"):
			return nil
		}
		dir, err := filepath.Rel(root, filepath.Dir(file))
		if err != nil {
			return err
		}
		found, err := scanFile(file, filepath.ToSlash(dir))
		all = append(all, found...)
		faults = append(faults, err)
		return nil
	})
	return all, errors.Join(append(faults, err)...)
}

func scanFile(file, dir string) ([]declaration, error) {
	positions := token.NewFileSet()
	source, err := parser.ParseFile(positions, file, nil, parser.SkipObjectResolution)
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
		d := declaration{module: "test", dir: dir, name: fn.Name.Name, area: areaOf(dir)}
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

// areaOf returns the area of the tests in a directory that name no other.
func areaOf(dir string) string {
	area, _, _ := strings.Cut(dir, "/")
	if area == "." {
		return "units"
	}
	return area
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
		if name := nameInPackageTier(arg); name != "" {
			d.options = append(d.options, tier.Option(name))
			continue
		}
		call, ok := arg.(*ast.CallExpr)
		if !ok || nameInPackageTier(call.Fun) != "Area" || len(call.Args) != 1 {
			return errors.New(`an option must be a constant of package tier, or tier.Area("name")`)
		}
		literal, ok := call.Args[0].(*ast.BasicLit)
		if !ok {
			return errors.New("the name of an area must be a literal")
		}
		var err error
		if d.area, err = strconv.Unquote(literal.Value); err != nil {
			return fmt.Errorf("the name of an area: %w", err)
		}
	}
	return nil
}
