# Traefik before two gateways. shared/manual/operate/proxies.md has the requirements.
global:
  checkNewVersion: false

entryPoints:
  public:
    address: "127.0.0.1:8000"
    # Ids may contain whatever can be percent-encoded.
    http:
      encodedCharacters:
        allowEncodedSlash: true
        allowEncodedBackSlash: true
        allowEncodedSemicolon: true
        allowEncodedPercent: true
        allowEncodedQuestionMark: true
        allowEncodedHash: true

providers:
  file:
    filename: traefik-routes.yaml
