PYTHON_IMAGE ?= python:3.11-slim
IMAGE ?= trouped:latest

.PHONY: image image-test wheelhouse up down

image:          ## build the container image, using ./wheelhouse if it exists
	docker build --build-arg PYTHON_IMAGE=$(PYTHON_IMAGE) -t $(IMAGE) .

wheelhouse:     ## collect the wheels that the image needs, for an offline build
	$(PYTHON) -m pip wheel --wheel-dir=wheelhouse . 'setuptools>=68' wheel
	rm -f wheelhouse/trouped-*.whl

image-test:     ## build the image and run fault tests in containers; needs a container engine
	PYTHON_IMAGE=$(PYTHON_IMAGE) $(PYTHON) -m pytest -m slow -rs tests/integration/image

up:             ## start three members in containers
	docker compose up --detach --build --wait

down:
	docker compose down
