package main

import (
	"go/ast"
	"go/scanner"
	"go/token"
	"regexp"
	"slices"
	"strings"
)

// definition is a function, method, type, variable or constant at the top level of a file.
type definition struct {
	pkg      *sourcePackage
	file     string // from the root of the repository
	names    []*ast.Ident
	receiver string // the name of its type, if it is a method
	syntax   ast.Node
	offset   int // of text in the file
	text     []byte

	uses      []*definition
	variables []string // the environment variables that it names
}

func definitionsOf(positions *token.FileSet, syntax *ast.File, f sourceFile) []*definition {
	var all []*definition
	add := func(n ast.Node, receiver string, names ...*ast.Ident) {
		from, to := positions.Position(n.Pos()).Offset, positions.Position(n.End()).Offset
		all = append(all, &definition{file: f.name, names: names, receiver: receiver, syntax: n, offset: from, text: f.text[from:to]})
	}
	for _, decl := range syntax.Decls {
		switch decl := decl.(type) {
		case *ast.FuncDecl:
			add(decl, receiverOf(decl), decl.Name)
		case *ast.GenDecl:
			for _, spec := range decl.Specs {
				switch spec := spec.(type) {
				case *ast.TypeSpec:
					add(spec, "", spec.Name)
				case *ast.ValueSpec:
					add(spec, "", spec.Names...)
				}
			}
		}
	}
	return all
}

// receiverOf returns the name of the type of a method, and "" for a function.
func receiverOf(fn *ast.FuncDecl) string {
	if fn.Recv == nil {
		return ""
	}
	for n := range ast.Preorder(fn.Recv.List[0].Type) {
		if name, ok := n.(*ast.Ident); ok {
			return name.Name
		}
	}
	return ""
}

func (d *definition) name() string { return d.names[0].Name }

func (d *definition) isNamed(name string) bool {
	return slices.ContainsFunc(d.names, func(own *ast.Ident) bool { return own.Name == name })
}

var testName = regexp.MustCompile(`^(Test|Fuzz|Example)`)

// isTest reports whether go test -run can select the definition.
func (d *definition) isTest() bool {
	_, isFunction := d.syntax.(*ast.FuncDecl)
	return isFunction && d.receiver == "" && isTestFile(d.file) && testName.MatchString(d.name()) && d.name() != "TestMain"
}

// reach returns the definition, and all that it uses directly or through others, as far as follow allows.
func (d *definition) reach(follow func(from, to *definition) bool) []*definition {
	all := []*definition{d}
	seen := map[*definition]bool{d: true}
	for i := 0; i < len(all); i++ {
		for _, used := range all[i].uses {
			if !seen[used] && follow(all[i], used) {
				seen[used] = true
				all = append(all, used)
			}
		}
	}
	return all
}

// code returns the text of the definition without its comments and layout.
func (d *definition) code() string {
	var tokens scanner.Scanner
	tokens.Init(token.NewFileSet().AddFile("", -1, len(d.text)), d.text, nil, 0)
	var code strings.Builder
	for {
		switch _, kind, literal := tokens.Scan(); kind {
		case token.EOF:
			return code.String()
		case token.SEMICOLON, token.COMMA: // they come and go with line breaks
		default:
			code.WriteString(kind.String() + literal + " ")
		}
	}
}
