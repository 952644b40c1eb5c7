package openapi

// publishStreamOpenAPI returns the OpenAPI description of the route that opens a publish stream.
func publishStreamOpenAPI() jsonObject {
	responses := jsonObject{"101": jsonObject{"description": "The connection now carries the binary publishing protocol."}}
	for _, status := range []string{"400", "401", "403", "409", "429", "503"} {
		responses[status] = jsonObject{"$ref": "#/components/responses/" + status}
	}
	return jsonObject{"get": jsonObject{
		"operationId": "openLine", "tags": []string{"rooms"}, "summary": "Open a dedicated connection for publishing to durable rooms",
		"description": "Upgrades an HTTP/1.1 connection to a binary protocol that bypasses NATS, for faster publishing " +
			"to rooms that store messages. You get status 403 if you can't publish to any such room. The request is signed " +
			"for one node and one TLS connection, so you get 409 if it reaches another node or a proxy terminates TLS. In " +
			"that case, publish over NATS instead. docs/design/protocol.md specifies the protocol.",
		"parameters": []jsonObject{
			stringParameter("query", "binding", "32 bytes of keying material exported from this TLS connection (RFC 5705) with "+
				"the label `EXPERIMENTAL unibus line`, in unpadded base64url."),
			stringParameter("query", "node", "The name of the node that you are connecting to, such as n1."),
			stringParameter("query", "name", "A name for the connection, which is shown in the list of connections."),
		},
		"responses": responses,
	}}
}
