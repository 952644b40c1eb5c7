package openapi

import (
	"reflect"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/health/scrape"
	"unibus.internal/services/membership/internal/api/route"
	"unibus.internal/services/membership/internal/api/schema"
	"unibus.internal/services/membership/internal/api/webhook"
)

// unsignedRoutesOpenAPI returns, by path, the OpenAPI descriptions of the routes that need no signature. They aren't in
// the table of operations.
func unsignedRoutesOpenAPI(schemas *schema.Builder) jsonObject {
	return jsonObject{
		"/healthz": probeOpenAPI("healthz", "Check whether this node can serve API requests",
			"Use this check in load balancers. The body describes the node's health: see docs/reference/api.md.", true /* canFail */),
		"/readyz": probeOpenAPI("readyz", "Show the result of each readiness check",
			"Use this route to find out why /healthz is failing. docs/reference/api.md explains each check.", true /* canFail */),
		"/livez": probeOpenAPI("livez", "Check whether the process is running",
			"Succeeds as long as the process is running, even if the node can't serve requests.", false /* canFail */),
		"/openapi.json": jsonObject{"get": jsonObject{
			"operationId": "showOpenAPI", "tags": []string{"cluster"}, "summary": "Get this OpenAPI document",
			"description": "Describes the API of the release that the responding node runs.",
			"security":    []jsonObject{}, "responses": jsonObject{"200": objectResponse("The OpenAPI document.")},
		}},
		scrape.MembershipPath:          metricsOpenAPI("scrapeMembership", "unibus-membership"),
		scrape.AuthcalloutPath:         metricsOpenAPI("scrapeAuthcallout", "unibus-authcallout"),
		route.SSOPath:                  ssoOfferOpenAPI(schemas),
		protocol.WebSocketPath:         webSocketOpenAPI(),
		webhook.PostPath:               webhookOpenAPI(schemas, false /* hasSecretInPath */),
		webhook.PostPath + "/{secret}": webhookOpenAPI(schemas, true /* hasSecretInPath */),
		webhook.ReadPath:               readOpenAPI(),
	}
}

func probeOpenAPI(id, summary, description string, canFail bool) jsonObject {
	responses := jsonObject{"200": objectResponse("The check passed.")}
	if canFail {
		responses["503"] = objectResponse("The node can't serve requests. The body says why.")
	}
	return jsonObject{"get": jsonObject{
		"operationId": id, "tags": []string{"probes"}, "summary": summary, "description": description,
		"security": []jsonObject{}, "responses": responses,
	}}
}

func metricsOpenAPI(id, service string) jsonObject {
	return jsonObject{"get": jsonObject{
		"operationId": id, "tags": []string{"probes"}, "summary": "Get the Prometheus metrics of " + service,
		"description": "Returns the metrics of the " + service + " service on this node. docs/reference/metrics.md lists them.",
		"security":    []jsonObject{{"metricsSecret": []string{}}},
		"responses": jsonObject{
			"200":     textResponse("The metrics, in the Prometheus text format."),
			"401":     textResponse("The bearer token is missing or wrong."),
			"429":     textResponse("Too many scrapes have arrived at once or from this IP address."),
			"default": textResponse("The metrics couldn't be collected. The body says why."),
		},
	}}
}

// webhookOpenAPI describes the route on which webhooks publish, in one of its two forms.
func webhookOpenAPI(schemas *schema.Builder, hasSecretInPath bool) jsonObject {
	topic := stringParameter("query", "topic", "The topic to publish to, instead of the webhook's default topic.")
	post := jsonObject{
		"operationId": "postToHook", "tags": []string{"hooks"}, "summary": "Publish a message through a webhook",
		"description": "A webhook is a secret for publishing to one room (a members-only channel) over HTTP. Send it as " +
			"a bearer token, and the request body is stored as a message. For a JSON body, the message is the `text` " +
			"field, unless the webhook was created with a template that formats the JSON. For a form, it is the `payload` " +
			"or `text` field. A message can have about 1 MiB by default. See docs/rooms/webhooks.md.",
		"security": []jsonObject{{"hookSecret": []string{}}}, "parameters": []jsonObject{topic},
		"requestBody": jsonObject{"required": true, "content": jsonObject{
			"text/plain":                        jsonObject{"schema": jsonObject{"type": "string"}, "example": "backup done"},
			"application/json":                  jsonObject{"schema": jsonObject{}, "example": jsonObject{"text": "backup done"}},
			"application/x-www-form-urlencoded": jsonObject{"schema": jsonObject{"type": "object"}},
		}},
		"responses": jsonObject{
			"200": jsonObject{"description": "The message has been stored.", "content": jsonObject{"application/json": jsonObject{
				"schema": schemas.For(reflect.TypeFor[webhook.PublishAck]()), "example": webhook.PublishAck{Room: "alerts", Seq: 1},
			}}},
			"400": textResponse("The message is empty or can't be decoded, or the topic is invalid."),
			"404": textResponse("The secret or signature is wrong, or the webhook has expired or been revoked."),
			"413": textResponse("The message is too large for the room, so nothing was stored. The body gives the limit."),
			"503": jsonObject{"description": "Retry, or try another node. The Unibus-Reason header gives the cause, and the body is empty."},
		},
	}

	if hasSecretInPath {
		secret := stringParameter("path", "secret", "The webhook's secret. If the sender signs the body, use the webhook's username instead.")
		secret["required"] = true
		post["operationId"] = "postToHookURL"
		post["summary"] = "Publish a message through a webhook, with the secret in the URL"
		post["description"] = "This works like `POST /hooks`, for tools that can't set headers. Prefer the header, because URLs are often logged."
		post["security"] = []jsonObject{}
		post["parameters"] = []jsonObject{secret, topic}
	}
	return jsonObject{"post": post}
}

// readOpenAPI describes the route on which read tokens read a room.
func readOpenAPI() jsonObject {
	return jsonObject{"get": jsonObject{
		"operationId": "readRoom", "tags": []string{"hooks"}, "summary": "Read a room's messages with a read token",
		"description": "A read token is a bearer token for reading one room over HTTP. Returns up to 1,000 messages or " +
			"about 1 MiB, and waits for a new message if there are none. The last line of the response has a `next` field. " +
			"Save it, and pass it as `from` in your next request, to any node. See docs/rooms/webhooks.md.",
		"security": []jsonObject{{"hookSecret": []string{}}},
		"parameters": []jsonObject{
			stringParameter("query", "from", "The value of `next` from your previous response. Omit it or use 0 to start at "+
				"the oldest message. Use `new` to get only a cursor for future messages."),
			{
				"name": "wait", "in": "query", "description": "How many seconds to wait for a new message.",
				"schema": jsonObject{"type": "integer", "minimum": 0, "maximum": webhook.MaxReadWait.Seconds(), "default": webhook.DefaultReadWait.Seconds()},
			},
			stringParameter("query", "at", "Keeps your cursor valid even if the nodes are rolled back to disk snapshots. Send it empty "+
				"at first, and then send the `at` value from the last line of each response."),
		},
		"responses": jsonObject{
			"200": jsonObject{
				"description": "One JSON object per line: the messages, followed by the cursor. A line with a `missing` field counts " +
					"messages that were deleted or lost before you read them.",
				"content": jsonObject{"application/x-ndjson": jsonObject{"schema": jsonObject{"type": "string"}}},
			},
			"400": textResponse("The value of `from` or `wait` is invalid."),
			"404": textResponse("The secret is wrong, has expired or been revoked, or isn't a read token."),
			"409": textResponse("Your cursor is past the end of the room, or a backup was restored. The body says where to continue."),
			"503": textResponse("Retry, or try another node. The body gives the cause."),
		},
	}}
}

func stringParameter(location, name, description string) jsonObject {
	return jsonObject{"name": name, "in": location, "description": description, "schema": jsonObject{"type": "string"}}
}

func objectResponse(description string) jsonObject {
	return jsonObject{"description": description, "content": jsonObject{"application/json": jsonObject{"schema": jsonObject{"type": "object"}}}}
}

func textResponse(description string) jsonObject {
	return jsonObject{"description": description, "content": jsonObject{"text/plain": jsonObject{"schema": jsonObject{"type": "string"}}}}
}

// ssoOfferOpenAPI returns the OpenAPI description of the unauthenticated GET /sso route.
func ssoOfferOpenAPI(schemas *schema.Builder) jsonObject {
	example := bus.SSOOffer{
		Issuer: "https://id.example.org/realms/corp", ClientID: "unibus", Redirect: bus.SSORedirect,
		Renews: true, Challenge: "1798093226.gmPh",
	}

	responses := jsonObject{
		"200": jsonObject{
			"description": "The identity provider's settings, and a new challenge.",
			"content": jsonObject{"application/json": jsonObject{
				"schema":  schemas.For(reflect.TypeFor[bus.SSOOffer]()),
				"example": example,
			}},
		},
	}
	for _, status := range []string{"404", "429", "500", "503"} {
		responses[status] = jsonObject{"$ref": "#/components/responses/" + status}
	}

	return jsonObject{"get": jsonObject{
		"operationId": "offerSignIn", "tags": []string{"sso"}, "summary": "Get the settings for signing in with single sign-on",
		"security": []jsonObject{}, "responses": responses,
		"description": "Returns the identity provider's settings and a challenge string that is valid for an hour. You " +
			"can call this without authenticating. When you sign in, tie the ID token to your key by setting the OIDC " +
			"nonce to the base64url-encoded SHA-256 hash of three strings joined by zero bytes: `unibus/v1/sso`, your " +
			"public key in hex, and the challenge. You get status 404 if single sign-on is off.",
	}}
}

// webSocketOpenAPI returns the OpenAPI description of the WebSocket route.
func webSocketOpenAPI() jsonObject {
	responses := jsonObject{"101": jsonObject{"description": "The connection now carries the NATS protocol."}}
	for _, status := range []string{"400", "403", "404", "429", "503"} {
		responses[status] = jsonObject{"$ref": "#/components/responses/" + status}
	}
	return jsonObject{"get": jsonObject{
		"operationId": "openWebSocket", "tags": []string{"cluster"}, "summary": "Connect to NATS over WebSocket",
		"security": []jsonObject{}, "responses": responses,
		"description": "Upgrades an HTTP/1.1 connection to a WebSocket that carries the NATS protocol. Unlike most API " +
			"requests, this one needs no signature. Instead, the client must log in to NATS within 5 seconds, with an " +
			"nkey, a token that unibus issued, or a token from a trusted platform such as Kubernetes. You get status 403 " +
			"if the Origin header isn't listed in the node's UNIBUS_BROWSER_ORIGINS setting, and 404 if WebSocket is " +
			"disabled.",
	}}
}
