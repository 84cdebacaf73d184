PYTHON_IMAGE ?= python:3.11-slim-trixie
IMAGE ?= trouped:latest

.PHONY: manifest image image-test wheelhouse up down demo

image:          ## build the container image, using ./wheelhouse if it exists
	docker build --build-arg PYTHON_IMAGE=$(PYTHON_IMAGE) -t $(IMAGE) .

wheelhouse:     ## collect the wheels that the image needs, for an offline build
	$(PYTHON) -m pip wheel --wheel-dir=wheelhouse . 'setuptools>=68' wheel
	rm -f wheelhouse/trouped-*.whl

image-test:     ## build the image, and test it and the compose files; needs a container engine
	PYTHON_IMAGE=$(PYTHON_IMAGE) $(PYTHON) -m pytest -m slow -rs tests/integration/image

manifest:       ## copy the alerts into the chart, and generate the plain manifest from it; needs helm
	cp deploy/prometheus/alerts.yaml deploy/helm/trouped/files/
	text=$$(deploy/helm/plain-manifest.sh) && printf '%s\n' "$$text" >deploy/kubernetes/trouped.yaml

up:             ## start three members in containers
	docker compose up --detach --build --wait

demo:           ## the demo in containers, with Prometheus and Grafana; Ctrl-C deletes its data
	export COMPOSE_PROJECT_NAME=trouped-demo COMPOSE_PROFILES=demo ENABLE_FAULTS=true; \
	trap 'docker compose down --volumes' EXIT; trap 'exit 0' INT TERM; \
	docker compose up --build --attach demo

down:
	docker compose down
