# Images of Assay: target `cpu` for gateways and for shards on CPUs, `cuda` for shards on NVIDIA GPUs. `make images`
# builds and labels them, and `docker build --file deploy/images/Dockerfile .` builds the first. With BINARY=given,
# nothing is compiled: the programs are target/images/assay and target/images/assay-cuda.
ARG BUILD_IMAGE=docker.io/library/rust:1.95.0-bookworm
ARG RUNTIME_IMAGE=docker.io/library/debian:12.13-slim
ARG BINARY=built
# the major version of CUDA whose libraries the image has: 13 needs driver 580, and 12 needs driver 570
ARG CUDA=13

FROM ${BUILD_IMAGE} AS tools
RUN apt-get update && apt-get install --yes --no-install-recommends protobuf-compiler libprotobuf-dev python3-pip

FROM tools AS source
WORKDIR /source
ENV CARGO_HOME=/cargo
COPY . .

# compiled files are cached for the next build
FROM source AS cpu-built
RUN --mount=type=cache,target=/cargo --mount=type=cache,target=/source/target,sharing=locked \
    cargo build --locked --profile dist --package assay --no-default-features --features encoder-models,research && install -D --strip target/dist/assay /programs/assay

FROM source AS cuda-built
RUN --mount=type=cache,target=/cargo --mount=type=cache,target=/source/target,sharing=locked \
    PIP_BREAK_SYSTEM_PACKAGES=1 deploy/cuda/build.sh dist && install -D --strip target/dist/assay /programs/assay-cuda

# the list of the program's crates, and their licenses
FROM source AS notices-built
RUN --mount=type=cache,target=/cargo --mount=type=cache,target=/source/target,sharing=locked \
    deploy/images/notices.sh /notices

FROM scratch AS notices-given
COPY target/images/notices /notices

FROM scratch AS cpu-given
COPY target/images/assay /programs/

FROM scratch AS cuda-given
COPY target/images/assay-cuda /programs/

FROM notices-${BINARY} AS notices
FROM cpu-${BINARY} AS cpu-program
FROM cuda-${BINARY} AS cuda-program

# the libraries that the program loads for GPUs, with their licenses; the driver comes from the host
FROM tools AS cuda13-wheels
ENV WHEELS="nvidia-cublas==13.1.1.3 nvidia-cuda-nvrtc==13.0.88 nvidia-nccl-cu13==2.30.3"

FROM tools AS cuda12-wheels
ENV WHEELS="nvidia-cublas-cu12==12.8.5.5 nvidia-cuda-nvrtc-cu12==12.8.93 nvidia-nccl-cu12==2.30.3"

FROM cuda${CUDA}-wheels AS cuda-libraries
RUN python3 -m pip install --quiet --break-system-packages --no-deps --no-compile --target /wheels $WHEELS \
    && mkdir --parents /libraries/licenses \
    && cp /wheels/nvidia/*/lib/libcublasLt.so.* /wheels/nvidia/nccl/lib/libnccl.so.2 /libraries/ \
    && cp /wheels/nvidia/*/lib/libnvrtc.so.* /wheels/nvidia/*/lib/libnvrtc-builtins.so.* /libraries/ \
    && for wheel in /wheels/nvidia_*.dist-info; do \
        find "$wheel" -iname 'license*' -type f -exec cp {} "/libraries/licenses/$(basename "$wheel" .dist-info).txt" \; ; done

FROM ${RUNTIME_IMAGE} AS base
# the certificate authorities for the hub, if the base image has none
RUN [ -e /etc/ssl/certs/ca-certificates.crt ] || { apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates && rm -rf /var/lib/apt/lists/*; }
COPY --from=notices /notices/sbom.json /usr/share/sbom/assay.cdx.json
COPY --from=notices /notices/LICENSE-THIRD-PARTY /usr/share/doc/assay/
COPY LICENSE NOTICE /usr/share/doc/assay/
# the only folder that is written to: the GPU driver's cache, and models of the hub without another cache folder
ENV HOME=/tmp
USER 65532:65532
ENTRYPOINT ["assay"]

FROM base AS cuda
# NCCL needs these for InfiniBand and RoCE. A base image without apt must bring its own.
USER 0
RUN ! command -v apt-get || { apt-get update \
    && apt-get install --yes --no-install-recommends libibverbs1 ibverbs-providers && rm -rf /var/lib/apt/lists/*; }
USER 65532:65532
# GKE mounts the driver in the second folder, and does not add it to the loader's cache
ENV LD_LIBRARY_PATH=/usr/local/lib/cuda:/usr/local/nvidia/lib64 NVIDIA_DRIVER_CAPABILITIES=compute,utility
COPY --from=cuda-libraries /libraries /usr/local/lib/cuda
COPY --from=cuda-program /programs/assay-cuda /usr/local/bin/assay

FROM base AS cpu
COPY --from=cpu-program /programs/assay /usr/local/bin/assay
