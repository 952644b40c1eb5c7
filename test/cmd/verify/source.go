package main

import (
	"bytes"
	"errors"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// source is the Go code of all modules. It tells what a test refers to, also through helpers, and compiles nothing.
type source struct {
	positions *token.FileSet
	variables []string                  // the environment variables whose readers it follows into other packages
	packages  map[string]*sourcePackage // by import path
	byPlace   map[token.Pos]*definition // by the place of their names
	exported  map[string][]*definition  // by name, outside of tests
}

// sourcePackage is a directory with Go files.
type sourcePackage struct {
	module, dir string // from the root of the repository
	files       []sourceFile

	isLoaded    bool
	types       *types.Package // nil while it is being loaded
	definitions []*definition
}

type sourceFile struct {
	name          string // from the root of the repository
	text          []byte
	imports       []string
	namesVariable bool
}

func isTestFile(name string) bool { return strings.HasSuffix(name, "_test.go") }

var moduleLine = regexp.MustCompile(`(?m)^module (\S+)`)

// readSource reads the files of all modules below root.
func readSource(root string, variables []string) (*source, error) {
	s := &source{
		positions: token.NewFileSet(),
		variables: variables,
		packages:  map[string]*sourcePackage{},
		byPlace:   map[token.Pos]*definition{},
		exported:  map[string][]*definition{},
	}
	return s, s.readDir(root, ".", "", "")
}

func (s *source) readDir(root, dir, module, importPath string) error {
	if goMod, err := os.ReadFile(filepath.Join(root, dir, "go.mod")); err == nil {
		if m := moduleLine.FindSubmatch(goMod); m != nil {
			module, importPath = dir, string(m[1])
		}
	}
	entries, err := os.ReadDir(filepath.Join(root, dir))
	if err != nil {
		return err
	}
	p := &sourcePackage{module: module, dir: dir}
	for _, entry := range entries {
		name := path.Join(dir, entry.Name())
		switch {
		case isOutsideModules(name, entry):
		case entry.IsDir():
			err = s.readDir(root, name, module, path.Join(importPath, entry.Name()))
		case module != "" && strings.HasSuffix(name, ".go"):
			err = s.readFile(p, root, name)
			s.packages[importPath] = p
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func isOutsideModules(name string, entry fs.DirEntry) bool {
	return name == "bin" || strings.HasPrefix(entry.Name(), ".") || entry.Name() == "testdata" || entry.Name() == "node_modules"
}

func (s *source) readFile(p *sourcePackage, root, name string) error {
	text, err := os.ReadFile(filepath.Join(root, name))
	if err != nil {
		return err
	}
	head, err := parser.ParseFile(token.NewFileSet(), name, text, parser.ImportsOnly|parser.SkipObjectResolution)
	if err != nil {
		return err
	}
	file := sourceFile{name: name, text: text}
	file.namesVariable = slices.ContainsFunc(s.variables, func(v string) bool { return bytes.Contains(text, []byte(v)) })
	for _, spec := range head.Imports {
		file.imports = append(file.imports, strings.Trim(spec.Path.Value, `"`))
	}
	p.files = append(p.files, file)
	return nil
}

// mayRead reports whether the package, or one that it imports, names one of the variables. Other packages need not be loaded.
func (s *source) mayRead(p *sourcePackage, withTests bool) bool {
	seen := map[*sourcePackage]bool{}
	var search func(p *sourcePackage, withTests bool) bool
	search = func(p *sourcePackage, withTests bool) bool {
		if p == nil || seen[p] {
			return false
		}
		seen[p] = true
		return slices.ContainsFunc(p.files, func(f sourceFile) bool {
			if isTestFile(f.name) && !withTests {
				return false
			}
			return f.namesVariable || slices.ContainsFunc(f.imports, func(imported string) bool { return search(s.packages[imported], false) })
		})
	}
	return search(p, withTests)
}

var errNotLoaded = errors.New("the package is not loaded")

// Import gives the type checker the packages through which a test may read a variable. All others stay unknown to it, so
// that nothing has to be compiled.
func (s *source) Import(importPath string) (*types.Package, error) {
	p := s.packages[importPath]
	if p == nil || !s.mayRead(p, false) {
		return nil, errNotLoaded
	}
	if err := s.load(p); err != nil || p.types == nil {
		return nil, errors.Join(err, errNotLoaded)
	}
	return p.types, nil
}

// load finds the definitions of a package, and what each of them refers to.
func (s *source) load(p *sourcePackage) error {
	if p.isLoaded {
		return nil
	}
	p.isLoaded = true
	var own, external []*ast.File // external has the files of the package whose name ends in _test
	for _, f := range p.files {
		syntax, err := parser.ParseFile(s.positions, f.name, f.text, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		if strings.HasSuffix(syntax.Name.Name, "_test") {
			external = append(external, syntax)
		} else {
			own = append(own, syntax)
		}
		for _, d := range definitionsOf(s.positions, syntax, f) {
			d.pkg = p
			s.add(d)
		}
	}
	info := &types.Info{Uses: map[*ast.Ident]types.Object{}, Defs: map[*ast.Ident]types.Object{}}
	// The unknown packages cause many errors. resolve makes up for the names that the checker leaves open.
	checker := types.Config{Importer: s, Error: func(error) {}}
	p.types, _ = checker.Check(p.dir, s.positions, own, info)
	_, _ = checker.Check(p.dir+"_test", s.positions, external, info)
	for _, d := range p.definitions {
		s.link(d, info)
	}
	p.linkImplicitCalls()
	return nil
}

func (s *source) add(d *definition) {
	d.pkg.definitions = append(d.pkg.definitions, d)
	for _, name := range d.names {
		s.byPlace[name.Pos()] = d
		if name.IsExported() && !isTestFile(d.file) {
			s.exported[name.Name] = append(s.exported[name.Name], d)
		}
	}
}

// link notes the definitions and variables that a definition names.
func (s *source) link(d *definition, info *types.Info) {
	selectors := map[*ast.Ident]*ast.SelectorExpr{}
	ast.Inspect(d.syntax, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.BasicLit:
			if text, err := strconv.Unquote(n.Value); err == nil && slices.Contains(s.variables, text) {
				d.variables = append(d.variables, text)
			}
		case *ast.SelectorExpr:
			selectors[n.Sel] = n
		case *ast.Ident:
			d.uses = append(d.uses, s.resolve(d.pkg, n, selectors[n], info)...)
		}
		return true
	})
}

// resolve returns what a name refers to. If its type does not tell, as with the method of an interface, it returns all
// definitions of that name: it is better to run a test needlessly than to miss an assertion.
func (s *source) resolve(p *sourcePackage, name *ast.Ident, selector *ast.SelectorExpr, info *types.Info) []*definition {
	object := info.Uses[name]
	if object == nil {
		if _, isDefinition := info.Defs[name]; isDefinition {
			return nil
		}
	} else if d := s.byPlace[object.Pos()]; d != nil {
		return []*definition{d}
	} else if _, isFunction := object.(*types.Func); !isFunction {
		return nil // a field, a package or a local name
	}
	isMethod := selector != nil
	if imported := importedBy(selector, info); imported != "" {
		if p = s.packages[imported]; p == nil {
			return nil
		}
		isMethod = false
	}
	candidates := p.definitions
	if isMethod {
		candidates = slices.Concat(candidates, s.exported[name.Name])
	}
	var found []*definition
	for _, d := range candidates {
		if d.isNamed(name.Name) && isMethod == (d.receiver != "") {
			found = append(found, d)
		}
	}
	return found
}

// importedBy returns the import path of the package for an expression such as cluster.Full, and "" for any other.
func importedBy(selector *ast.SelectorExpr, info *types.Info) string {
	if selector == nil {
		return ""
	}
	qualifier, _ := selector.X.(*ast.Ident)
	if name, ok := info.Uses[qualifier].(*types.PkgName); ok {
		return name.Imported().Path()
	}
	return ""
}

// linkImplicitCalls adds the calls that the source does not show. Each test depends on init and TestMain. A method of a test's
// type that nobody names, such as ServeHTTP, is called by whoever gets a value of that type.
func (p *sourcePackage) linkImplicitCalls() {
	isNamed := map[*definition]bool{}
	for _, d := range p.definitions {
		for _, used := range d.uses {
			isNamed[used] = isNamed[used] || used != d
		}
	}
	for _, callee := range p.definitions {
		isUnnamedMethod := callee.receiver != "" && isTestFile(callee.file) && !isNamed[callee]
		runsFirst := callee.receiver == "" && (callee.isNamed("init") || callee.isNamed("TestMain"))
		if !isUnnamedMethod && !runsFirst {
			continue
		}
		for _, caller := range p.definitions {
			dependsOnIt := runsFirst && (caller.isTest() || !isTestFile(callee.file))
			isItsType := isUnnamedMethod && caller.isNamed(callee.receiver)
			if dependsOnIt || isItsType {
				caller.uses = append(caller.uses, callee)
			}
		}
	}
}

// findTest returns a test function of the package in dir, or nil if there is none of that name.
func (s *source) findTest(dir, name string) (*definition, error) {
	for _, p := range s.packages {
		if p.dir != dir {
			continue
		}
		if err := s.load(p); err != nil {
			return nil, err
		}
		if i := slices.IndexFunc(p.definitions, func(d *definition) bool { return d.isTest() && d.isNamed(name) }); i >= 0 {
			return p.definitions[i], nil
		}
	}
	return nil, nil //nolint:nilnil // that is no fault of the source
}
