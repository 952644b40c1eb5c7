package main

import (
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"path"
	"strings"
)

// modulePrefix starts the import path of each package in the repository. The rest is the package's directory.
const modulePrefix = "unibus.internal/"

// A sourceType is a type expression, with the context needed to resolve the names in it.
type sourceType struct {
	expr   ast.Expr
	dir    string
	file   *ast.File
	name   string // the type's name, if expr is its definition
	isText bool   // the named type encodes itself as a JSON string
}

// within returns the type of expr, which is a part of t.
func (t sourceType) within(expr ast.Expr) sourceType {
	return sourceType{expr: expr, dir: t.dir, file: t.file}
}

func (t sourceType) String() string { return types.ExprString(t.expr) }

// A sourceTree finds type definitions by parsing the repository, which also reaches internal and unexported types.
// A failed lookup returns the zero sourceType and adds to err.
type sourceTree struct {
	tree     fs.FS
	dirs     []string
	packages map[string]map[string]sourceType // the types of the packages parsed so far, by directory and name
	err      error
}

func newSourceTree(tree fs.FS) *sourceTree {
	s := &sourceTree{tree: tree, packages: map[string]map[string]sourceType{}}
	for _, root := range []string{"bus", "cli", "internal"} {
		s.err = errors.Join(s.err, fs.WalkDir(tree, root, func(dir string, entry fs.DirEntry, err error) error {
			if err == nil && entry.IsDir() && !strings.Contains(dir, "testdata") {
				s.dirs = append(s.dirs, dir)
			}
			return err
		}))
	}
	return s
}

func (s *sourceTree) failf(format string, args ...any) {
	s.err = errors.Join(s.err, fmt.Errorf(format, args...))
}

// find returns the only type with this name in a package whose directory ends with dirSuffix.
func (s *sourceTree) find(dirSuffix, name string) sourceType {
	var found []sourceType
	for _, dir := range s.dirs {
		if !strings.HasSuffix("/"+dir, "/"+dirSuffix) {
			continue
		}
		if t, ok := s.typesIn(dir)[name]; ok {
			found = append(found, t)
		}
	}
	if len(found) != 1 {
		s.failf("found %d types named %s.%s", len(found), dirSuffix, name)
		return sourceType{}
	}
	return found[0]
}

// resolve returns the definition of t, which must be a name such as Report or bus.Change.
func (s *sourceTree) resolve(t sourceType) sourceType {
	dir, name := t.dir, t.String()
	if qualifier, typeName, isImported := strings.Cut(name, "."); isImported {
		dir, name = importedDir(t.file, qualifier), typeName
	}
	definition, ok := s.typesIn(dir)[name]
	if !ok {
		s.failf("%s: can't find the definition of %s", t.dir, t)
	}
	return definition
}

// importedDir returns the directory of the package that file calls name, or "" if it is outside the repository.
func importedDir(file *ast.File, name string) string {
	for _, imported := range file.Imports {
		dir, isOurs := strings.CutPrefix(strings.Trim(imported.Path.Value, `"`), modulePrefix)
		localName := path.Base(dir)
		if imported.Name != nil {
			localName = imported.Name.Name
		}
		if isOurs && localName == name {
			return dir
		}
	}
	return ""
}

// typesIn returns the top-level types of the package in dir.
func (s *sourceTree) typesIn(dir string) map[string]sourceType {
	if defined, ok := s.packages[dir]; ok {
		return defined
	}
	defined := map[string]sourceType{}
	s.packages[dir] = defined

	var textTypes []string
	for _, file := range s.parse(dir) {
		for _, declaration := range file.Decls {
			switch d := declaration.(type) {
			case *ast.GenDecl:
				for _, spec := range d.Specs {
					if t, ok := spec.(*ast.TypeSpec); ok {
						defined[t.Name.Name] = sourceType{expr: t.Type, dir: dir, file: file, name: t.Name.Name}
					}
				}
			case *ast.FuncDecl:
				if d.Recv != nil && d.Name.Name == "MarshalText" {
					textTypes = append(textTypes, strings.TrimPrefix(types.ExprString(d.Recv.List[0].Type), "*"))
				}
			}
		}
	}
	for _, name := range textTypes {
		t := defined[name]
		t.isText = true
		defined[name] = t
	}
	return defined
}

// parse returns the Go files in dir, without the tests.
func (s *sourceTree) parse(dir string) (files []*ast.File) {
	names, _ := fs.Glob(s.tree, dir+"/*.go") // the pattern is valid
	for _, name := range names {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		text, err := fs.ReadFile(s.tree, name)
		if err != nil {
			s.failf("%w", err)
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, text, parser.SkipObjectResolution)
		if err != nil {
			s.failf("%w", err)
			continue
		}
		files = append(files, file)
	}
	return files
}
