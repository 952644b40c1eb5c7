package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

var metricPattern = regexp.MustCompile(`^unibus_[a-z0-9_]+$`)

// renderMetrics lists the metrics that the services declare. It reads the source because a running service exports many metrics
// only in certain situations. The tests in test/monitoring compare the result with a live cluster.
func renderMetrics(tree fs.FS) (string, error) {
	metrics := map[string][]item{}
	for service, dir := range map[string]string{membership: "services/membership", authcallout: "services/authcallout"} {
		err := fs.WalkDir(tree, dir, func(path string, _ fs.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
				return err
			}
			source, err := fs.ReadFile(tree, path)
			if err != nil {
				return err
			}
			file, err := parser.ParseFile(token.NewFileSet(), path, source, parser.SkipObjectResolution)
			if err != nil {
				return err
			}
			for node := range ast.Preorder(file) {
				if call, ok := node.(*ast.CallExpr); ok {
					if metric, ok := declaredMetric(call); ok {
						metrics[service] = append(metrics[service], metric)
					}
				}
			}
			return nil
		})
		if err != nil {
			return "", err
		}
	}
	return renderByService(metrics), nil
}

// declaredMetric returns the metric that a call declares. Its string arguments must be the name, the help text and the labels, in
// that order, unless it calls one of the helpers below.
func declaredMetric(call *ast.CallExpr) (item, bool) {
	function, arguments := types.ExprString(call.Fun), call.Args
	if (function == "sink.gauge" || function == "sink.counter") && len(arguments) > 3 {
		arguments = slices.Clone(arguments[:3])
		for nameAndValue := range slices.Chunk(call.Args[3:], 2) {
			arguments = append(arguments, nameAndValue[0])
		}
	}
	texts := stringLiterals(arguments...)
	if len(texts) < 2 || !metricPattern.MatchString(texts[0]) {
		return item{}, false
	}
	metric, labels := item{texts[0], texts[1]}, texts[2:]
	switch function {
	case "counterVec": // one label, followed by its initial values
		labels = labels[:min(1, len(labels))]
	case "streamDesc":
		labels = append([]string{"app_account", "stream"}, labels...)
	}
	if len(labels) > 0 {
		metric.name += "{" + strings.Join(labels, ", ") + "}"
	}
	return metric, true
}

// stringLiterals returns the strings in the expressions, including slice elements, struct fields and map keys.
func stringLiterals(expressions ...ast.Expr) (texts []string) {
	for _, expression := range expressions {
		switch e := expression.(type) {
		case *ast.BasicLit:
			if text, err := strconv.Unquote(e.Value); err == nil {
				texts = append(texts, text)
			}
		case *ast.BinaryExpr:
			if parts := stringLiterals(e.X, e.Y); e.Op == token.ADD && len(parts) > 0 {
				texts = append(texts, strings.Join(parts, ""))
			}
		case *ast.CompositeLit:
			texts = append(texts, stringLiterals(e.Elts...)...)
		case *ast.KeyValueExpr:
			if _, isField := e.Key.(*ast.Ident); isField {
				texts = append(texts, stringLiterals(e.Value)...)
			} else {
				texts = append(texts, stringLiterals(e.Key)...)
			}
		}
	}
	return texts
}
