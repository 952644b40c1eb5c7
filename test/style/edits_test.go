package style

import (
	"cmp"
	"errors"
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/tools/go/packages"

	"unibus.internal/test/controls"
)

// The source still compiles with the edits of each control. TestTable only sees that the old text is there,
// while the new text may use a name that has since been changed, or leave a variable unused.
func TestEditsCompile(t *testing.T) {
	checker := newTypeChecker(t)
	if err := checker.check(controls.Points); err != nil {
		t.Errorf("test/controls/points.go no longer compiles: %v", err)
	}
	for _, c := range controls.Table {
		if err := checker.check(c.Edits); err != nil {
			t.Errorf("control %s no longer compiles: %v", c.Name, err)
		}
	}

	const file = "internal/control/lease/view.go"
	for _, line := range []string{"former.Now = time.Now", "unused := time.Now"} {
		broken := controls.Edit{File: file, Old: "cfg.Now = time.Now", New: line}
		if err := checker.check([]controls.Edit{broken}); !errors.As(err, new(types.Error)) {
			t.Errorf("%q: got %v, want a type error", broken.New, err)
		}
	}
}

// typeChecker checks edited files, which is far cheaper than a build for each control. Of the other files of
// their packages it reads only the declarations, and most imported packages are taken as compiled.
type typeChecker struct {
	root     string
	fset     *token.FileSet
	packages map[string]*packages.Package // by import path
	owners   map[string]string            // the import path of each file of the product
	outlines map[string]*ast.File         // these files without the bodies of functions
	compiled types.Importer
}

func newTypeChecker(t *testing.T) *typeChecker {
	t.Helper()
	dir, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	c := &typeChecker{
		root: dir, fset: token.NewFileSet(),
		packages: map[string]*packages.Package{}, owners: map[string]string{}, outlines: map[string]*ast.File{},
	}
	c.compiled = importer.ForCompiler(c.fset, "gc", func(path string) (io.ReadCloser, error) {
		p, found := c.packages[path]
		if !found {
			return nil, errors.New("no program imports it")
		}
		return os.Open(p.ExportFile)
	})
	for _, module := range []string{"services/authcallout", "services/membership", "cli/unibusctl"} {
		c.loadProgram(t, module)
	}
	return c
}

// loadProgram adds the main package of a module, and all that it imports.
func (c *typeChecker) loadProgram(t *testing.T, module string) {
	t.Helper()
	program, err := packages.Load(&packages.Config{
		Context: t.Context(),
		Dir:     filepath.Join(c.root, module),
		Env:     append(os.Environ(), "GOWORK=off", "CGO_ENABLED=0"),
		Mode:    packages.NeedName | packages.NeedFiles | packages.NeedImports | packages.NeedDeps | packages.NeedExportFile,
	}, ".")
	if err != nil || packages.PrintErrors(program) > 0 {
		t.Fatalf("cannot load %s: %v", module, err)
	}
	for p := range packages.Postorder(program) {
		if c.packages[p.PkgPath] != nil {
			continue
		}
		c.packages[p.PkgPath] = p
		if !strings.HasPrefix(p.PkgPath, "unibus.internal/") {
			continue
		}
		for _, name := range p.GoFiles {
			c.owners[name] = p.PkgPath
			c.outlines[name] = c.parseOutline(t, name)
		}
	}
}

func (c *typeChecker) parseOutline(t *testing.T, name string) *ast.File {
	t.Helper()
	file, err := parser.ParseFile(c.fset, name, nil, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	for _, declaration := range file.Decls {
		if function, ok := declaration.(*ast.FuncDecl); ok {
			function.Body = nil
		}
	}
	return file
}

// check returns the errors in the files that edits change.
func (c *typeChecker) check(edits []controls.Edit) error {
	texts, err := controls.Apply(c.root, edits)
	if err != nil {
		return err
	}
	build := editedBuild{typeChecker: c, edited: map[string]*ast.File{}, stale: map[string]bool{}, checked: map[string]*types.Package{}}
	for name, text := range texts {
		if filepath.Ext(name) != ".go" {
			continue
		}
		if c.owners[name] == "" {
			return fmt.Errorf("no program contains %s", name)
		}
		if build.edited[name], err = parser.ParseFile(c.fset, name, text, parser.SkipObjectResolution); err != nil {
			return err
		}
		build.stale[c.owners[name]] = true
	}
	for name := range build.edited {
		if _, err := build.Import(c.owners[name]); err != nil {
			return err
		}
	}
	return errors.Join(build.errs...)
}

// editedBuild imports packages as the edits of one control leave them.
type editedBuild struct {
	*typeChecker
	edited  map[string]*ast.File // by file name
	stale   map[string]bool      // whether a package is edited, or imports one that is
	checked map[string]*types.Package
	errs    []error
}

func (b *editedBuild) Import(path string) (*types.Package, error) {
	if !b.isStale(path) {
		return b.compiled.Import(path)
	}
	if b.checked[path] != nil {
		return b.checked[path], nil
	}
	var files []*ast.File
	for _, name := range b.packages[path].GoFiles {
		files = append(files, cmp.Or(b.edited[name], b.outlines[name]))
	}
	config := types.Config{Importer: b, Error: func(err error) {
		// An outline has errors of its own, such as unused imports.
		if fault, ok := errors.AsType[types.Error](err); !ok || b.edited[b.fset.Position(fault.Pos).Filename] != nil {
			b.errs = append(b.errs, err)
		}
	}}
	b.checked[path], _ = config.Check(path, b.fset, files, nil)
	return b.checked[path], nil
}

func (b *editedBuild) isStale(path string) bool {
	stale, known := b.stale[path]
	if p := b.packages[path]; !known && p != nil {
		stale = slices.ContainsFunc(slices.Collect(maps.Keys(p.Imports)), b.isStale)
		b.stale[path] = stale
	}
	return stale
}
