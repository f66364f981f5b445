"""A Llama reward model in ONNX Runtime, for peers.py.

The graph is written directly, with the runtime's fused operators for norms and attention. It scores one conversation
at a time, so there is no padding.
"""

from pathlib import Path
from typing import Any

import numpy
import onnx
import onnxruntime
from onnxruntime.quantization import quantize_dynamic

from reuse import Conversation, Scorer

FUSED = "com.microsoft"
MAX_TOKENS = 2048


class Graph:
    """The nodes and constants for a model of transformers. Each method returns the name of its result."""

    def __init__(self, model: Any) -> None:
        self.config = model.config
        self.nodes: list[Any] = []
        self.constants: list[Any] = []

        angles = numpy.outer(numpy.arange(MAX_TOKENS, dtype=numpy.float32), model.model.rotary_emb.inv_freq.numpy())
        self.rope = [self.constant(numpy.cos(angles)), self.constant(numpy.sin(angles))]

        hidden = self.node("Gather", [self.constant(model.model.embed_tokens.weight.numpy()), "ids"])
        for layer in model.model.layers:
            attended = self.attention(layer.self_attn, self.norm(layer.input_layernorm, hidden))
            hidden = self.node("Add", [hidden, attended])
            hidden = self.node("Add", [hidden, self.mlp(layer.mlp, self.norm(layer.post_attention_layernorm, hidden))])
        self.features = self.norm(model.model.norm, self.node("Gather", [hidden, "last"], axis=1))

    def constant(self, values: Any) -> str:
        name = f"constant{len(self.constants)}"
        self.constants.append(onnx.numpy_helper.from_array(values, name))
        return name

    def node(self, operator: str, inputs: list[str], outputs: int = 1, **attributes: Any) -> str:
        names = [f"node{len(self.nodes)}.{output}" for output in range(outputs)]
        self.nodes.append(onnx.helper.make_node(operator, inputs, names, **attributes))
        return names[0]

    def linear(self, module: Any, x: str) -> str:
        return self.node("MatMul", [x, self.constant(module.weight.T.contiguous().numpy())])

    def norm(self, module: Any, x: str) -> str:
        weight = self.constant(module.weight.numpy())
        return self.node("SimplifiedLayerNormalization", [x, weight], epsilon=self.config.rms_norm_eps)

    def attention(self, module: Any, x: str) -> str:
        projected = [self.linear(projection, x) for projection in (module.q_proj, module.k_proj, module.v_proj)]
        heads = {"num_heads": self.config.num_attention_heads, "kv_num_heads": self.config.num_key_value_heads}
        inputs = [*projected, "", "", "last", "length", *self.rope]
        attended = self.node("GroupQueryAttention", inputs, outputs=3, domain=FUSED, do_rotary=1, **heads)
        return self.linear(module.o_proj, attended)

    def mlp(self, module: Any, x: str) -> str:
        # with this alpha, the operator is SiLU
        gate = self.node("QuickGelu", [self.linear(module.gate_proj, x)], domain=FUSED, alpha=1.0)
        return self.linear(module.down_proj, self.node("Mul", [gate, self.linear(module.up_proj, x)]))

    def save(self, path: Path) -> None:
        describe = onnx.helper.make_tensor_value_info
        shapes: dict[str, list[int | str]] = {"ids": [1, "tokens"], "last": [1], "length": []}
        inputs = [describe(name, onnx.TensorProto.INT32, shape) for name, shape in shapes.items()]
        outputs = [describe(self.features, onnx.TensorProto.FLOAT, None)]
        graph = onnx.helper.make_graph(self.nodes, "llama", inputs, outputs, self.constants)
        opsets = [onnx.helper.make_opsetid("", 17), onnx.helper.make_opsetid(FUSED, 1)]
        onnx.save(onnx.helper.make_model(graph, opset_imports=opsets, ir_version=8), path)


def scorer(model: Any, folder: Path, threads: int, int8: bool) -> Scorer:
    """Load the model in f32, or with dynamic int8 in its projections."""
    path = folder / "f32.onnx"
    if not path.exists():
        Graph(model).save(path)
    if int8:
        # without VNNI, sums of weights with all 8 bits saturate
        quantize_dynamic(
            path,
            folder / "int8.onnx",
            op_types_to_quantize=["MatMul"],
            per_channel=True,
            reduce_range=True,
            extra_options={"DefaultTensorType": onnx.TensorProto.FLOAT},
        )
        path = folder / "int8.onnx"

    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = threads
    # idle threads must not take time from the next program
    options.add_session_config_entry("session.force_spinning_stop", "1")
    session = onnxruntime.InferenceSession(path, options, providers=["CPUExecutionProvider"])
    head = model.score.weight[0].numpy()

    def score(ids: Conversation) -> float:
        inputs = {"ids": [ids], "last": [len(ids) - 1], "length": len(ids)}
        [features] = session.run(None, {name: numpy.array(value, numpy.int32) for name, value in inputs.items()})
        return float(features.ravel() @ head)

    return lambda conversations: [score(ids) for ids in conversations]
