// Package startup implements "local up". It creates a local cluster if necessary, starts the nodes that are out of
// service, and registers the first admin. It leaves every change of a serving node to package apply.
package startup
