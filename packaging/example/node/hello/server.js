// It has no signal handler, so a restart without a drain would cut off its requests.
const http = require("node:http");

const server = http.createServer((request, response) => {
  console.log(request.method, request.url);
  response.setHeader("Content-Type", "text/plain");
  if (request.method === "POST") {
    request.pipe(response);
  } else if (request.url.startsWith("/report")) {
    setTimeout(() => response.end("report\n"), 1000);
  } else {
    response.end("version 1\n");
  }
});

server.listen(8080);
